//! Clones and imports of a VM from XML share nothing with it.

use std::fs;

use crate::bench::Bench;

const MAC: &str = "52:54:00:aa:bb:cc";

#[tokio::test]
async fn copies_of_xml_vms_have_their_own_volumes() {
    let bench = &Bench::up(&["--hosts", "1"]).await;
    let home = bench.home().display().to_string();
    let document = format!(
        "<domain type='kvm'><memory unit='MiB'>32</memory><vcpu>1</vcpu><os><type>hvm</type></os><devices>
        <disk type='volume' device='disk'><source volume='xa-root'/><target dev='vda' bus='virtio'/></disk>
        <interface type='bridge'><mac address='{MAC}'/><source bridge='vmbr4711'/></interface></devices></domain>"
    );
    fs::write(format!("{home}/xa.xml"), document).unwrap();
    bench.typed("network add 4711 --description copies --domain copies.test --ipnet 10.47.11.0/24 --gateway 10.47.11.1").await;
    bench.typed("storage volume add xa-root 1M").await;
    bench.typed(&format!("vm define xa --xml {home}/xa.xml")).await;
    bench.typed(&format!("vm export xa {home}/xa")).await;
    bench.typed("vm clone xa xb").await;
    bench.shows("storage volume info xb-root", "ready").await;
    bench.typed("vm undefine xa").await;
    bench.refused("vm clone xb xa", "volume xa-root exists already").await;
    bench.typed(&format!("vm import {home}/xa --name xc")).await;
    for vm in ["xb", "xc"] {
        let own = bench.field(&format!("storage volume info {vm}-root"), "/meta/uid").await;
        let dump = bench.typed(&format!("vm dump {vm}")).await;
        assert!(dump.contains(&own) && !dump.contains(MAC), "{dump}");
        assert_eq!((dump.matches("<disk ").count(), dump.matches("<interface ").count()), (1, 1), "{dump}");
        bench.typed(&format!("vm remove {vm} --attached-volumes")).await;
    }
    bench.typed("storage volume remove xa-root").await;
    bench.typed("network remove 4711").await;
    bench.down().await;
}
