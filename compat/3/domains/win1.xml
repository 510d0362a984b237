<domain type="qemu">
  <name>win1</name>
  <uuid>5be46b4d-aebc-436d-9f9d-7acbee8734a1</uuid>
  <metadata>
  </metadata>
  <memory unit="MiB">256</memory>
  <currentMemory unit="MiB">256</currentMemory>
  <vcpu>1</vcpu>
  <os firmware="efi">
    <type arch="x86_64" machine="pc-q35-7.2">hvm</type>
    <firmware>
      <feature enabled="yes" name="secure-boot"/>
      <feature enabled="yes" name="enrolled-keys"/>
    </firmware>
    <boot dev="hd"/>
    <nvram>/var/lib/pvc/volumes/shared/5be46b4d-aebc-436d-9f9d-7acbee8734a1.nvram</nvram>
  </os>
  <features>
    <acpi/>
    <apic/>
  </features>
  <cpu mode="custom" match="exact">
    <model fallback="allow">qemu64</model>
    <topology sockets="1" dies="1" cores="1" threads="1"/>
  </cpu>
  <clock offset="localtime">
    <timer name="rtc" tickpolicy="catchup"/>
    <timer name="pit" tickpolicy="delay"/>
    <timer name="hpet" present="no"/>
  </clock>
  <on_poweroff>destroy</on_poweroff>
  <on_reboot>restart</on_reboot>
  <on_crash>destroy</on_crash>
  <devices>
    <disk device="disk" type="file">
      <driver name="qemu" type="raw" cache="none" io="native" discard="unmap"/>
      <source file="/var/lib/pvc/volumes/shared/d07049da-f3ab-4f54-aa2f-1625a6a0a9bd.raw"/>
      <target dev="sda" bus="sata"/>
      <serial>win1-root</serial>
    </disk>
    <controller type="usb" model="qemu-xhci">
      <address type="pci" domain="0x0000" bus="0x02" slot="0x00" function="0x0"/>
    </controller>
    <controller type="pci" model="pcie-root" index="0"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <interface type="bridge">
      <mac address="52:54:00:66:9b:08"/>
      <source bridge="vmbr1001"/>
      <target dev="nic525400669b08"/>
      <model type="e1000e"/>
      <rom enabled="no"/>
      <address type="pci" domain="0x0000" bus="0x01" slot="0x00" function="0x0"/>
      <link state="up"/>
    </interface>
    <input type="tablet" bus="usb"/>
    <graphics type="vnc">
      <listen type="none"/>
    </graphics>
    <tpm model="tpm-crb">
      <backend type="emulator" version="2.0" persistent_state="yes"/>
    </tpm>
    <serial type="pty">
      <log file="/var/log/pvc/guests/5be46b4d-aebc-436d-9f9d-7acbee8734a1.log" append="on"/>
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
      <address type="pci" domain="0x0000" bus="0x00" slot="0x01" function="0x0"/>
    </video>
    <memballoon model="virtio">
      <address type="pci" domain="0x0000" bus="0x04" slot="0x00" function="0x0"/>
    </memballoon>
    <rng model="virtio">
      <backend model="random">/dev/urandom</backend>
      <address type="pci" domain="0x0000" bus="0x05" slot="0x00" function="0x0"/>
    </rng>
    <panic model="isa"/>
    <controller type="virtio-serial" index="0">
      <address type="pci" domain="0x0000" bus="0x03" slot="0x00" function="0x0"/>
    </controller>
  </devices>
  <genid>e6f4de59-f6e9-48b2-b8c3-cf560d58a275</genid>
</domain>
