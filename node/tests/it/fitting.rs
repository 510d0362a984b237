//! What a host's libvirt says about guests that it can't run, when they are checked and when they are started.

use pvc_model::vm::{DirectBoot, VmSpec};
use pvc_node::hypervisor::libvirt::Libvirt;
use pvc_node::hypervisor::{GuestSpec, Hypervisor, HypervisorError};

/// `libvirt` must be able to start guests, and must accept the guest `good`.
pub async fn what_can_not_run_is_told(libvirt: &Libvirt, good: &GuestSpec) {
    let machines = libvirt.facts().await.expect("told").machines;
    assert!(machines.iter().any(|machine| machine == "pc-i440fx-7.2"), "{machines:?}");
    libvirt.fits(good).await.expect("it fits");
    let with = |spec: VmSpec| GuestSpec { spec, ..good.clone() };
    let kernel = |path: &str| {
        let boot = DirectBoot { kernel: path.to_owned(), initrd: String::new(), cmdline: String::new() };
        with(VmSpec { boot: Some(Box::new(boot)), ..good.spec.clone() })
    };
    let document = |cpu: &str| {
        let raw_xml = format!(
            "<domain type='kvm'><uuid>a64b5202-51f3-49a2-a721-000000000001</uuid><sysinfo type='smbios'><system>\
             <entry name='uuid'>a64b5202-51f3-49a2-a721-000000000001</entry></system></sysinfo>\
             <os><type>hvm</type><smbios mode='sysinfo'/></os>{cpu}<devices/></domain>"
        );
        with(VmSpec { raw_xml, ..good.spec.clone() })
    };
    libvirt.fits(&document("")).await.expect("its UUIDs are made one");
    libvirt
        .fits(&document("<cpu><topology sockets='1' cores='3' threads='1'/></cpu>"))
        .await
        .expect("made to fit");
    let with_flag = |flag: &str| GuestSpec {
        cpu_flags: vec![flag.to_owned()],
        ..with(VmSpec { cpu_model: "Nehalem".to_owned(), ..good.spec.clone() })
    };
    libvirt.fits(&with_flag("md-clear")).await.expect("a model takes a flag");
    let nonsense = VmSpec { cpu_model: "Nonsense".to_owned(), ..good.spec.clone() };
    let unknown = GuestSpec { machine_type: "pc-i440fx-99.0".to_owned(), ..good.clone() };
    for (guest, why) in [
        (with(nonsense), "Unknown CPU model Nonsense"),
        (with_flag("no-such-flag"), "no-such-flag"),
        (unknown, "does not support machine type"),
        (kernel("/usr/bin/no-such-kernel"), "there is no kernel /usr/bin/no-such-kernel"),
        (document("<features><nonsense/></features>"), "nonsense"),
    ] {
        let told = [libvirt.fits(&guest).await, libvirt.start(&guest).await];
        for answer in told {
            let error = answer.expect_err("it can't run");
            assert!(matches!(&error, HypervisorError::Unfit { detail } if detail.contains(why)), "{error}");
        }
    }
    // The bridge may be created at any time, so this is no permanent error.
    let mut elsewhere = good.clone();
    elsewhere.nics[0].port.bridge = "br9".to_owned();
    let refused = libvirt.start(&elsewhere).await.expect_err("there is no such bridge");
    assert!(matches!(refused, HypervisorError::Refused { .. }), "{refused}");
}
