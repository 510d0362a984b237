//! The UEFI variables and the TPM of a Windows machine, with the real OVMF and swtpm.

use std::fs;

use crate::bench::{Bench, eventually};
use crate::writer::SOON;

/// At this place the store of variables is unused, so the firmware leaves a mark there alone.
const UNUSED: usize = 0x4_0800;
const MARK: &[u8] = b"of this VM";

/// From a local pool to another host, through a shared pool into Ceph, through a rollback, and through a backup.
pub async fn follows_its_vm(bench: &Bench) {
    bench
        .typed(
            "vm create win --os windows --vcpus 1 --memory 256M --disk win:16M,pool=own --home hv1 --start",
        )
        .await;
    let uid = bench.field("vm info win", "/meta/uid").await;
    let in_pool = |host, kind| bench.disk(host, &format!("var-lib-pvc/own/{uid}.{kind}"));
    bench.typed("vm move win -t hv2").await;
    eventually("the TPM in the pool of hv2", SOON, async || in_pool("hv2", "tpm2").exists().then_some(()))
        .await;
    eventually("the end of its state on hv1", SOON, async || {
        (!in_pool("hv1", "nvram").exists()).then_some(())
    })
    .await;
    bench.typed("vm stop win").await;
    let (tpm, mut variables) =
        (fs::read(in_pool("hv2", "tpm2")).unwrap(), fs::read(in_pool("hv2", "nvram")).unwrap());
    variables[UNUSED..][..MARK.len()].copy_from_slice(MARK);
    fs::write(in_pool("hv2", "nvram"), variables).unwrap();

    bench.typed("storage volume move win shared").await;
    bench.typed("storage volume move win vms").await;
    bench.typed("vm snapshot add win moved").await;
    bench.typed("vm snapshot rollback win moved").await;
    bench.typed("backup create win").await;
    bench.typed("vm remove win").await;
    bench.typed("backup restore win").await;
    bench.typed("vm start win -t hv3").await;
    let on_host = |path: String| bench.disk("hv3", &format!("var-lib-libvirt/{path}"));
    let variables = on_host(format!("qemu/nvram/{uid}.nvram"));
    assert!(fs::read(&variables).unwrap()[UNUSED..].starts_with(MARK));
    // A TPM counts its starts, so a few bytes differ. A new one would have other keys and certificates.
    let now = fs::read(on_host(format!("swtpm/{uid}/tpm2/tpm2-00.permall"))).unwrap();
    let gone =
        tpm.chunks(32).filter(|chunk| !now.windows(chunk.len()).any(|window| window == *chunk)).count();
    assert!(gone * 32 < tpm.len() / 10, "{gone} parts of {} bytes differ", tpm.len());
    bench.typed("vm stop win").await;
    eventually("a host without its state", SOON, async || (!variables.exists()).then_some(())).await;
    bench.typed("vm remove win").await;
}
