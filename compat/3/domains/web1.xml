<domain type="qemu">
  <name>web1</name>
  <uuid>68944048-2668-49ce-ad0b-9455e22b00f8</uuid>
  <metadata>
  </metadata>
  <memory unit="MiB">128</memory>
  <currentMemory unit="MiB">128</currentMemory>
  <vcpu current="1">2</vcpu>
  <os>
    <type arch="x86_64" machine="pc-i440fx-7.2">hvm</type>
    <boot dev="hd"/>
  </os>
  <features>
    <acpi/>
    <apic/>
  </features>
  <cpu mode="custom" match="exact">
    <model fallback="allow">qemu64</model>
  </cpu>
  <clock offset="utc"/>
  <on_poweroff>destroy</on_poweroff>
  <on_reboot>restart</on_reboot>
  <on_crash>destroy</on_crash>
  <devices>
    <disk device="disk" type="file">
      <driver name="qemu" type="raw" cache="none" io="native" discard="unmap"/>
      <source file="/var/lib/pvc/volumes/shared/cbdd269f-7a18-4ccb-9cc6-51237d84e575.raw"/>
      <target dev="vda" bus="virtio"/>
      <serial>web1-root</serial>
      <address type="pci" domain="0x0000" bus="0x00" slot="0x07" function="0x0"/>
    </disk>
    <disk device="disk" type="file">
      <driver name="qemu" type="raw" cache="none" io="native" discard="unmap"/>
      <source file="/var/lib/pvc/volumes/shared/51244eeb-4baf-478c-bce0-a1a737a01507.raw"/>
      <target dev="sda" bus="scsi"/>
      <serial>web1-data</serial>
      <iotune>
        <total_iops_sec>500</total_iops_sec>
      </iotune>
    </disk>
    <disk type="file" device="cdrom">
      <driver name="qemu" type="raw"/>
      <source file="/run/pvc/seeds/68944048-2668-49ce-ad0b-9455e22b00f8.iso"/>
      <target dev="sdb" bus="scsi"/>
      <readonly/>
    </disk>
    <controller type="scsi" model="virtio-scsi">
      <address type="pci" domain="0x0000" bus="0x00" slot="0x04" function="0x0"/>
    </controller>
    <controller type="usb" model="qemu-xhci">
      <address type="pci" domain="0x0000" bus="0x00" slot="0x05" function="0x0"/>
    </controller>
    <interface type="bridge">
      <mac address="52:54:00:da:f8:2c"/>
      <source bridge="vmbr1001"/>
      <target dev="nic525400daf82c"/>
      <model type="virtio"/>
      <rom enabled="no"/>
      <address type="pci" domain="0x0000" bus="0x00" slot="0x03" function="0x0"/>
      <link state="up"/>
    </interface>
    <input type="tablet" bus="usb"/>
    <graphics type="vnc">
      <listen type="none"/>
    </graphics>
    <serial type="pty">
      <log file="/var/log/pvc/guests/68944048-2668-49ce-ad0b-9455e22b00f8.log" append="on"/>
      <target port="0"/>
    </serial>
    <console type="pty">
      <target type="serial" port="0"/>
    </console>
    <channel type="unix">
      <target type="virtio" name="org.qemu.guest_agent.0"/>
    </channel>
    <video>
      <model type="vga"/>
      <address type="pci" domain="0x0000" bus="0x00" slot="0x02" function="0x0"/>
    </video>
    <memballoon model="virtio">
      <address type="pci" domain="0x0000" bus="0x00" slot="0x08" function="0x0"/>
    </memballoon>
    <rng model="virtio">
      <backend model="random">/dev/urandom</backend>
      <address type="pci" domain="0x0000" bus="0x00" slot="0x09" function="0x0"/>
    </rng>
    <panic model="isa"/>
    <controller type="virtio-serial" index="0">
      <address type="pci" domain="0x0000" bus="0x00" slot="0x06" function="0x0"/>
    </controller>
  </devices>
  <genid>dfa9921d-ae0a-4f50-8d1c-57ec3fad0250</genid>
</domain>
