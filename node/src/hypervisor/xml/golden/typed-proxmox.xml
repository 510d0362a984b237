<domain type="kvm">
  <name>web1</name>
  <uuid>00000000-0000-4000-8000-000000000007</uuid>
  <metadata>
    <pvc:vm xmlns:pvc="urn:parallelvirtualcluster:vm:1" epoch="3" boot="1" spec="2"/>
  </metadata>
  <memory unit="MiB">128</memory>
  <currentMemory unit="MiB">128</currentMemory>
  <vcpu>2</vcpu>
  <sysinfo type="smbios">
    <system>
      <entry name="serial">&lt;7&gt;</entry>
    </system>
  </sysinfo>
  <os>
    <type arch="x86_64" machine="q35">hvm</type>
    <smbios mode="sysinfo"/>
  </os>
  <features>
    <acpi/>
    <apic/>
  </features>
  <cpu mode="host-model"/>
  <clock offset="utc"/>
  <on_poweroff>destroy</on_poweroff>
  <on_reboot>restart</on_reboot>
  <on_crash>destroy</on_crash>
  <devices>
    <disk device="disk" type="file">
      <driver name="qemu" type="raw" cache="none" io="native" discard="unmap"/>
      <source file="/srv/vms/data.raw"/>
      <target dev="sda" bus="scsi"/>
      <serial>data</serial>
      <boot order="2"/>
      <address type="drive" controller="0" bus="0" target="0" unit="0"/>
    </disk>
    <disk device="disk" type="file">
      <driver name="qemu" type="raw" cache="none" io="native" discard="unmap"/>
      <source file="/srv/vms/system.raw"/>
      <target dev="sdb" bus="scsi"/>
      <serial>system</serial>
      <boot order="1"/>
      <address type="drive" controller="0" bus="0" target="0" unit="1"/>
    </disk>
    <controller type="scsi" model="virtio-scsi">
      <address type="pci" domain="0x0000" bus="0x06" slot="0x12" function="0x0"/>
    </controller>
    <controller type="usb" model="none"/>
    <controller type="pci" model="pcie-root" index="0"/>
    <controller type="pci" model="pcie-root-port" index="1">
      <target chassis="1" port="1"/>
      <address type="pci" domain="0x0000" bus="0x00" slot="0x1c" function="0x0" multifunction="on"/>
    </controller>
    <controller type="pci" model="pcie-root-port" index="2">
      <target chassis="2" port="2"/>
      <address type="pci" domain="0x0000" bus="0x00" slot="0x1c" function="0x1"/>
    </controller>
    <controller type="pci" model="pcie-root-port" index="3">
      <target chassis="3" port="3"/>
      <address type="pci" domain="0x0000" bus="0x00" slot="0x1c" function="0x2"/>
    </controller>
    <controller type="pci" model="pcie-root-port" index="4">
      <target chassis="4" port="4"/>
      <address type="pci" domain="0x0000" bus="0x00" slot="0x1c" function="0x3"/>
    </controller>
    <controller type="pci" model="dmi-to-pci-bridge" index="5">
      <address type="pci" domain="0x0000" bus="0x00" slot="0x1e" function="0x0"/>
    </controller>
    <controller type="pci" model="pci-bridge" index="6">
      <target chassisNr="1"/>
      <address type="pci" domain="0x0000" bus="0x05" slot="0x01" function="0x0"/>
    </controller>
    <controller type="pci" model="pci-bridge" index="7">
      <target chassisNr="2"/>
      <address type="pci" domain="0x0000" bus="0x05" slot="0x02" function="0x0"/>
    </controller>
    <controller type="pci" model="pci-bridge" index="8">
      <target chassisNr="3"/>
      <address type="pci" domain="0x0000" bus="0x05" slot="0x03" function="0x0"/>
    </controller>
    <controller type="pci" model="pci-bridge" index="9">
      <target chassisNr="4"/>
      <address type="pci" domain="0x0000" bus="0x05" slot="0x04" function="0x0"/>
    </controller>
    <controller type="virtio-serial" index="0">
      <address type="pci" domain="0x0000" bus="0x06" slot="0x13" function="0x0"/>
    </controller>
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
    <memballoon model="virtio">
      <address type="pci" domain="0x0000" bus="0x06" slot="0x15" function="0x0"/>
    </memballoon>
    <rng model="virtio">
      <backend model="random">/dev/urandom</backend>
      <address type="pci" domain="0x0000" bus="0x06" slot="0x16" function="0x0"/>
    </rng>
    <panic model="isa"/>
  </devices>
</domain>