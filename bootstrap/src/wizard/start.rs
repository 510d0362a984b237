//! `pvc-bootstrap` without a command: asks what to set up, and continues as the program that does it.

use std::ffi::OsString;
use std::path::Path;

use anyhow::Context as _;

use super::console::{Cancelled, Console};
use crate::tool;

const CHOICES: &str = "What do you want to set up?
  1  a whole cluster of this host and others, over ssh: with Ceph, a network, an image and the web interface
  2  this host alone, as the first of a new cluster
  3  this host, as a member of an existing cluster";

pub fn run(mut console: Console) -> anyhow::Result<()> {
    let (program, words) = choose(&mut console, Path::new("/dev/kvm").exists())?;
    let program = program.map_or_else(|| tool::this_program().map(OsString::from), |name| Ok(name.into()))?;
    let error = tool::become_program(&program, words);
    Err(error).with_context(|| format!("could not run {}; is its package installed?", program.display()))
}

/// The program and its arguments. None: this program.
fn choose(console: &mut Console, has_kvm: bool) -> Result<(Option<&'static str>, Vec<String>), Cancelled> {
    console.tell(CHOICES);
    let own = console.ask("Number", Some("1"), |answer| match answer {
        "1" => Ok(None),
        "2" => Ok(Some("init")),
        "3" => Ok(Some("join")),
        _ => Err("type 1, 2 or 3".to_owned()),
    })?;
    let emulates =
        !has_kvm && console.confirm("Go on without KVM, by plain emulation, which is very slow?", false)?;
    let virt_type = emulates.then(|| "--virt-type=qemu".to_owned());
    if let Some(command) = own {
        return Ok((None, [command.to_owned()].into_iter().chain(virt_type).collect()));
    }
    let text = |answer: &str| Ok(answer.to_owned());
    let hosts = console.ask("The other hosts, as ssh names them", None, text)?;
    let packages = console.ask(
        "Directory with PVC's packages, or apt if the hosts' sources have them",
        Some("apt"),
        text,
    )?;
    let mut words = vec!["cluster".to_owned(), "create".to_owned()];
    words.extend(virt_type);
    words.extend((packages != "apt").then(|| format!("--packages={packages}")));
    let hosts = hosts.split([' ', ',', ';']).filter(|host| !host.is_empty());
    words.extend(["--", "localhost"].into_iter().chain(hosts).map(str::to_owned));
    Ok((Some("pvc"), words))
}

#[cfg(test)]
mod tests {
    use super::super::console::tests::typing;
    use super::*;

    #[test]
    fn each_choice_becomes_a_command() {
        for (has_kvm, typed, command) in [
            (
                true,
                "\nhv2, root@hv3\n/root/debs\n",
                "pvc cluster create --packages=/root/debs -- localhost hv2 root@hv3",
            ),
            (true, "4\n3\n", "pvc-bootstrap join"),
            (false, "2\ny\n", "pvc-bootstrap init --virt-type=qemu"),
            (false, "2\n\n", "pvc-bootstrap init"),
        ] {
            let (program, words) = choose(&mut typing(typed).0, has_kvm).unwrap();
            assert_eq!(format!("{} {}", program.unwrap_or("pvc-bootstrap"), words.join(" ")), command);
        }
    }
}
