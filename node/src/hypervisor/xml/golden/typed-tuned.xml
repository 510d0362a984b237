<domain type="kvm">
  <name>web1</name>
  <uuid>00000000-0000-4000-8000-000000000007</uuid>
  <metadata>
    <pvc:vm xmlns:pvc="urn:parallelvirtualcluster:vm:1" epoch="3" boot="1" spec="2"/>
  </metadata>
  <memory unit="MiB">1048576</memory>
  <currentMemory unit="MiB">1048576</currentMemory>
  <vcpu>12</vcpu>
  <iothreads>1</iothreads>
  <os>
    <type arch="x86_64" machine="pc">hvm</type>
    <boot dev="hd"/>
  </os>
  <features>
    <acpi/>
    <apic/>
    <pvspinlock state="on"/>
  </features>
  <cpu mode="host-model">
    <maxphysaddr mode="emulate" bits="42"/>
    <topology sockets="1" dies="1" cores="12" threads="1"/>
  </cpu>
  <clock offset="utc"/>
  <on_poweroff>destroy</on_poweroff>
  <on_reboot>restart</on_reboot>
  <on_crash>destroy</on_crash>
  <devices>
    <disk device="disk" type="file">
      <driver name="qemu" type="raw" cache="none" io="native" discard="unmap" iothread="1"/>
      <source file="/srv/vms/root.raw"/>
      <target dev="vda" bus="virtio"/>
      <serial>root</serial>
    </disk>
    <disk device="disk" type="file">
      <driver name="qemu" type="raw" cache="none" io="native" discard="unmap"/>
      <source file="/srv/vms/data.raw"/>
      <target dev="sda" bus="scsi"/>
      <serial>data</serial>
      <address type="drive" controller="0" bus="0" target="0" unit="0"/>
    </disk>
    <controller type="scsi" model="virtio-scsi">
      <driver iothread="1"/>
    </controller>
    <controller type="usb" model="none"/>
    <controller type="virtio-serial" index="0"/>
    <interface type="bridge">
      <mac address="52:54:00:01:02:03"/>
      <source bridge="brupstream"/>
      <target dev="nic525400010203"/>
      <model type="virtio"/>
      <rom enabled="no"/>
      <driver queues="8" rx_queue_size="1024"/>
      <link state="up"/>
    </interface>
    <serial type="pty">
      <log file="/var/log/pvc/web1.log" append="on"/>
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
    <memballoon model="virtio" freePageReporting="on"/>
    <rng model="virtio">
      <backend model="random">/dev/urandom</backend>
    </rng>
    <panic model="isa"/>
  </devices>
</domain>