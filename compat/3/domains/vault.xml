<domain type="qemu">
  <name>vault</name>
  <uuid>1237ddd0-7e69-4d75-8bcd-5a6aebf2339e</uuid>
  <metadata>
  </metadata>
  <memory unit="MiB">128</memory>
  <currentMemory unit="MiB">128</currentMemory>
  <vcpu>2</vcpu>
  <os>
    <type arch="x86_64" machine="pc">hvm</type>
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
      <source file="/var/lib/pvc/volumes/shared/5b92d15e-a0b8-45cb-b42f-11617b783662.raw"/>
      <target dev="vda" bus="virtio"/>
      <serial>vault-root</serial>
    </disk>
    <disk type="file" device="cdrom">
      <driver name="qemu" type="raw"/>
      <source file="/run/pvc/seeds/1237ddd0-7e69-4d75-8bcd-5a6aebf2339e.iso"/>
      <target dev="sda" bus="scsi"/>
      <readonly/>
    </disk>
    <controller type="scsi" model="virtio-scsi"/>
    <controller type="usb" model="qemu-xhci"/>
    <input type="tablet" bus="usb"/>
    <graphics type="vnc">
      <listen type="none"/>
    </graphics>
    <serial type="pty">
      <log file="/var/log/pvc/guests/1237ddd0-7e69-4d75-8bcd-5a6aebf2339e.log" append="on"/>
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
  <genid>12ecce4f-5ead-4dad-85f8-ba9e08a8b1bc</genid>
</domain>
