<domain type="qemu">
  <name>web1</name>
  <uuid>0b9909d7-3867-4956-a296-fd91f2589233</uuid>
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
      <source file="/var/lib/pvc/volumes/shared/f5619ed5-c527-422d-816b-3f5930fa4e4e.raw"/>
      <target dev="vda" bus="virtio"/>
      <serial>web1-root</serial>
    </disk>
    <disk device="disk" type="file">
      <driver name="qemu" type="raw" cache="none" io="native" discard="unmap"/>
      <source file="/var/lib/pvc/volumes/shared/51e66bff-ec78-44cc-a3a6-da82e4d26821.raw"/>
      <target dev="sda" bus="scsi"/>
      <serial>web1-data</serial>
      <iotune>
        <total_iops_sec>500</total_iops_sec>
      </iotune>
    </disk>
    <disk type="file" device="cdrom">
      <driver name="qemu" type="raw"/>
      <source file="/run/pvc/seeds/0b9909d7-3867-4956-a296-fd91f2589233.iso"/>
      <target dev="sdb" bus="scsi"/>
      <readonly/>
    </disk>
    <controller type="scsi" model="virtio-scsi"/>
    <controller type="usb" model="qemu-xhci"/>
    <interface type="bridge">
      <mac address="52:54:00:24:39:1e"/>
      <source bridge="vmbr1001"/>
      <target dev="nic52540024391e"/>
      <model type="virtio"/>
      <rom enabled="no"/>
      <link state="up"/>
    </interface>
    <input type="tablet" bus="usb"/>
    <graphics type="vnc">
      <listen type="none"/>
    </graphics>
    <serial type="pty">
      <log file="/var/log/pvc/guests/0b9909d7-3867-4956-a296-fd91f2589233.log" append="on"/>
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
    </video>
    <memballoon model="virtio"/>
    <rng model="virtio">
      <backend model="random">/dev/urandom</backend>
    </rng>
    <panic model="isa"/>
  </devices>
</domain>
