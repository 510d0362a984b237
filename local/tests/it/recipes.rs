//! Runs the examples of docs/api-recipes.md: the life of a VM with curl, and with Python.

use std::fs;
use std::time::Duration;

use pvc_process::Cmd;

use crate::bench::{Bench, python_client};

const PAGE: &str = include_str!("../../../docs/api-recipes.md");
const TIMEOUT: Duration = Duration::from_secs(400);

fn code(language: &str) -> String {
    let blocks = PAGE.split("```").filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    blocks.collect()
}

#[tokio::test]
async fn the_manual_s_examples_keep_the_bytes_of_a_disk() {
    let bench = Bench::new();
    bench.require_pvcd();
    bench.local(&["up", "--hosts", "1"]).await;
    let output = bench.local(&["web", "--port", "0"]).await;
    let link = output.split_whitespace().find(|word| word.starts_with("http://")).unwrap();
    let (api, token) = link.split_once("/#token=").unwrap();

    // A boot sector that halts, and data after it.
    let mut disk: Vec<u8> = (0..3 << 20).map(|at| (at % 251) as u8).collect();
    disk[..4].copy_from_slice(&[0xfa, 0xf4, 0xeb, 0xfd]);
    disk[510..512].copy_from_slice(&[0x55, 0xaa]);
    fs::write(bench.home().join("disk.img"), &disk).unwrap();
    fs::write(bench.home().join("recipe.py"), code("python")).unwrap();
    let python = format!("PYTHONPATH={} /usr/bin/python3 -B recipe.py", python_client().display());
    let script = Cmd::new("bash").args(["-exc", &format!("cd\n{}\n{python}", code("sh"))]);
    let script = script.env("HOME", bench.home()).env("API", api).env("TOKEN", token).env("no_proxy", "*");
    script.run(TIMEOUT).await.unwrap_or_else(|error| panic!("{error}"));

    for vm in ["web1", "web2", "web3", "web4"] {
        let volume = bench.field(&format!("vm info {vm}"), "/spec/disks/0/volume").await;
        let copy = bench.home().join(format!("{vm}.checked"));
        bench.typed(&format!("storage volume export {volume} {}", copy.display())).await;
        assert!(fs::read(copy).unwrap().starts_with(&disk), "{vm}");
    }
    bench.local(&["down"]).await;
}
