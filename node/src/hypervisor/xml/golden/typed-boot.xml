<domain type="qemu">
  <name>web1</name>
  <uuid>00000000-0000-4000-8000-000000000007</uuid>
  <metadata>
    <pvc:vm xmlns:pvc="urn:parallelvirtualcluster:vm:1" epoch="3" boot="1" spec="2"/>
  </metadata>
  <memory unit="MiB">128</memory>
  <currentMemory unit="MiB">128</currentMemory>
  <vcpu>2</vcpu>
  <os>
    <type arch="x86_64" machine="pc">hvm</type>
    <kernel>/srv/vms/boot/vmlinuz</kernel>
    <initrd>/srv/vms/boot/initrd</initrd>
    <cmdline>console=ttyS0 a=&quot;&lt;&amp;&gt;&quot;</cmdline>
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
      <source file="/srv/vms/web1-root.raw"/>
      <target dev="vda" bus="virtio"/>
      <serial>web1-root</serial>
    </disk>
    <controller type="usb" model="none"/>
    <controller type="virtio-serial" index="0"/>
    <interface type="bridge">
      <mac address="52:54:00:01:02:03"/>
      <source bridge="vmbr0"/>
      <target dev="nic525400010203"/>
      <model type="virtio"/>
      <rom enabled="no"/>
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
    <memballoon model="virtio"/>
    <rng model="virtio">
      <backend model="random">/dev/urandom</backend>
    </rng>
    <panic model="isa"/>
  </devices>
</domain>