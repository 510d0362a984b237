//! The questions of `init` and `join`. Each has a default that was found on this host, and is left out if there is an
//! answer already. Without a terminal, the defaults are taken.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::Path;

use anyhow::{Context as _, bail};
use pvc_identity::JoinToken;

use super::answers::{Answers, Bmc, NONE, Pool};
use super::console::Console;
use super::survey::{Place, Survey};
use crate::daemon_config::Storage;

/// The first storage pool. VMs' disks are in this pool unless they name another one.
const POOL: &str = "shared";
const CLUSTER: &str = "pvc";

/// Asks what `init` needs to know.
pub fn init(answers: &mut Answers, survey: &Survey, mut console: Option<&mut Console>) -> anyhow::Result<()> {
    if answers.cluster.is_none() {
        answers.cluster = Some(match &mut console {
            Some(console) => console.ask("Name of the new cluster", Some(CLUSTER), cluster_name)?,
            None => CLUSTER.to_owned(),
        });
    }
    if answers.address.is_none() {
        answers.address = Some(address(survey, console.as_deref_mut())?);
    }
    if answers.upstream_device.is_none() {
        answers.upstream_device = Some(upstream(answers, survey, console.as_deref_mut())?);
    }
    if answers.storage.is_empty() {
        answers.storage = vec![storage(survey, console.as_deref_mut())?];
    }
    if answers.bmc.is_none() {
        answers.bmc = Some(bmc(survey, console.as_deref_mut())?);
    }
    if let (Some(Bmc::At { user, address }), None, Some(console)) =
        (&answers.bmc, &answers.bmc_password, console)
    {
        let question = format!("Password of {user} at {address} (not shown; empty: set the BMC later)");
        answers.bmc_password = Some(console.ask_secret(&question)?);
    }
    Ok(())
}

/// Asks what `join` needs to know. Everything else is found here, or the cluster knows it.
pub fn join(answers: &mut Answers, survey: &Survey, mut console: Option<&mut Console>) -> anyhow::Result<()> {
    if answers.coordinator.is_empty() {
        let Some(console) = &mut console else {
            bail!("the address of a coordinator is missing: --coordinator HOST");
        };
        let accept = |text: &str| pvc_client::coordinator_address(text).map_err(|error| error.to_string());
        answers.coordinator = vec![console.ask("Address of a coordinator of the cluster", None, accept)?];
    }
    if answers.token.is_none() {
        let Some(console) = &mut console else {
            bail!("the join token is missing: `pvc token join` on a coordinator makes one for --token TOKEN");
        };
        let question = "Join token (`pvc token join` on a coordinator makes one)";
        answers.token = Some(console.ask(question, None, token_in)?);
    }
    if answers.address.is_none() {
        answers.address = Some(towards(&answers.coordinator, survey)?);
    }
    if answers.upstream_device.is_none() {
        answers.upstream_device = Some(upstream(answers, survey, None)?);
    }
    Ok(())
}

fn cluster_name(text: &str) -> Result<String, String> {
    let plain = text.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c));
    if plain { Ok(text.to_owned()) } else { Err("use letters, digits, and - _ .".to_owned()) }
}

/// Finds the token in what was pasted. This may be the whole command that `pvc token join` prints.
fn token_in(text: &str) -> Result<String, String> {
    let word = text.split_whitespace().find(|word| word.starts_with("pvcj")).unwrap_or(text);
    let token: JoinToken = word.parse().map_err(|error: pvc_identity::TokenError| error.to_string())?;
    Ok(token.expose())
}

fn address(survey: &Survey, console: Option<&mut Console>) -> anyhow::Result<IpAddr> {
    let Some(first) = survey.places.first() else {
        bail!("no network device of this host has an address: set one, and see it with `ip address`");
    };
    let Some(console) = console else { return Ok(first.address) };
    console.tell(
        "\nThe hosts of the cluster reach each other by their addresses in one network. This host has:",
    );
    for place in &survey.places {
        let Place { address, device, default_route, .. } = place;
        let note = if *default_route { ", which has the default route" } else { "" };
        console.tell(&format!("  {address} on {device}{note}"));
    }
    let default = first.address.to_string();
    Ok(console.ask("Address in the network between the hosts", Some(&default), |text| {
        let address = text.parse::<IpAddr>().map_err(|_| "it is not an IP address".to_owned())?;
        survey.device_of(address).map(|_| address).ok_or_else(|| "this host does not have it".to_owned())
    })?)
}

fn upstream(answers: &Answers, survey: &Survey, console: Option<&mut Console>) -> anyhow::Result<String> {
    let cluster = answers.cluster_device.as_deref();
    let cluster = cluster.or_else(|| answers.address.and_then(|address| survey.device_of(address)));
    let others: Vec<&str> =
        survey.devices.iter().map(String::as_str).filter(|device| Some(*device) != cluster).collect();
    let default = survey.default_device.as_deref().filter(|device| others.contains(device)).unwrap_or(NONE);
    let Some(console) = console.filter(|_| !others.is_empty()) else { return Ok(default.to_owned()) };
    console.tell(&format!(
        "\nA device of its own may lead to the site's routers. There are: {}",
        others.join(", ")
    ));
    Ok(console.ask("Device towards the routers, or none", Some(default), |text| {
        let known = text == NONE || survey.devices.iter().any(|device| device == text);
        if known {
            Ok(text.to_owned())
        } else {
            Err(format!("there is no such device; there are {}", others.join(", ")))
        }
    })?)
}

fn storage(survey: &Survey, console: Option<&mut Console>) -> anyhow::Result<Pool> {
    let found = survey.mounts.iter().find(|mount| mount.is_shared()).map(|mount| mount.at.clone());
    let pool = |directory: &Path| {
        Pool::Directory(Storage { pool: POOL.to_owned(), directory: directory.to_owned() })
    };
    let Some(console) = console else { return Ok(found.map_or(Pool::Nothing, |found| pool(&found))) };
    console.tell("\nDisks of VMs can be in a directory that all hosts share, for example over NFS, or in Ceph on the hosts' own disks.");
    let default = found.map_or_else(|| NONE.to_owned(), |found| found.display().to_string());
    Ok(console.ask("Shared directory, ceph, or none for now", Some(&default), |text| match text {
        NONE => Ok(Pool::Nothing),
        _ if text.contains('=') || text.eq_ignore_ascii_case("ceph") => text.parse(),
        _ if !text.starts_with('/') => Err("it must begin with /".to_owned()),
        _ if !Path::new(text).is_dir() => Err("there is no such directory; mount it first".to_owned()),
        _ => Ok(pool(Path::new(text))),
    })?)
}

fn bmc(survey: &Survey, console: Option<&mut Console>) -> anyhow::Result<Bmc> {
    let found = survey.bmc.as_ref().map(|bmc| Bmc::At {
        user: bmc.user.clone().unwrap_or_else(|| "ADMIN".to_owned()),
        address: bmc.address.to_string(),
    });
    let found = found.unwrap_or(Bmc::Nothing);
    let Some(console) = console else { return Ok(found) };
    console.tell(
        "\nWith this host's BMC (IPMI), the cluster can power the host off when it is dead, and restart its VMs.",
    );
    Ok(console.ask("BMC as USER@ADDRESS, or none", Some(&found.to_string()), str::parse)?)
}

/// The address of this host from which it reaches the coordinators. Sends nothing.
fn towards(coordinators: &[String], survey: &Survey) -> anyhow::Result<IpAddr> {
    let targets = coordinators.iter().filter_map(|text| {
        let text = pvc_client::coordinator_address(text).ok()?;
        text.to_socket_addrs().ok()?.next()
    });
    let from = |target: SocketAddr| {
        let any: SocketAddr = if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }.parse().ok()?;
        let socket = UdpSocket::bind(any).ok()?;
        // For UDP, this only chooses the route.
        socket.connect(target).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let own = |address: &IpAddr| survey.device_of(*address).is_some();
    targets.filter_map(from).find(own).with_context(|| {
        format!(
            "this host has no way to the coordinator {}: is the address right? Otherwise set --address",
            coordinators.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::console::tests::typing;
    use pvc_host::mounts::Mount;

    use super::super::survey::{FoundBmc, tests::survey};
    use super::*;

    fn on_a_server() -> Survey {
        let mounts = vec![Mount { at: "/usr".into(), kind: "nfs4".to_owned(), ..Mount::default() }];
        let bmc = FoundBmc { address: "10.0.0.21".parse().unwrap(), user: Some("root".to_owned()) };
        Survey { mounts, bmc: Some(bmc), ..survey() }
    }

    fn lines(answers: &Answers) -> String {
        toml::to_string(answers).unwrap()
    }

    #[test]
    fn a_cluster_is_founded_with_six_questions_and_the_return_key() {
        let (mut console, screen) = typing("\n\n\n\n\nsecret\n");
        let mut answers = Answers::default();
        init(&mut answers, &on_a_server(), Some(&mut console)).unwrap();
        let expected = "cluster = \"pvc\"\naddress = \"10.0.0.11\"\nstorage = [\"shared=/usr\"]\n\
                        upstream-device = \"eth0\"\nbmc = \"root@10.0.0.21\"\nbmc-password = \"secret\"\n";
        assert_eq!(lines(&answers), expected);
        assert_eq!(console.asked(), 6);
        assert!(
            screen.text().contains("203.0.113.5 on eth0, which has the default route"),
            "{}",
            screen.text()
        );

        let mut silent = Answers::default();
        init(&mut silent, &on_a_server(), None).unwrap();
        assert_eq!(lines(&silent), expected.replace("bmc-password = \"secret\"\n", ""));
    }

    #[test]
    fn what_is_known_is_not_asked_and_wrong_answers_are_explained() {
        let (mut console, screen) =
            typing("10.0.0.12\n10.0.0.11\neth7\nnone\n/no/such\nnone\n10.0.0.21\nnone\n");
        let mut answers = Answers { cluster: Some("big".to_owned()), ..Answers::default() };
        init(&mut answers, &survey(), Some(&mut console)).unwrap();
        let expected = "cluster = \"big\"\naddress = \"10.0.0.11\"\nstorage = [\"none\"]\n\
                        upstream-device = \"none\"\nbmc = \"none\"\n";
        assert_eq!((lines(&answers).as_str(), console.asked()), (expected, 4));
        let text = screen.text();
        for why in ["this host does not have it", "no such device", "mount it first", "USER@ADDRESS, such as"]
        {
            assert!(text.contains(why), "{why}: {text}");
        }
    }

    #[test]
    fn joining_takes_two_questions_and_a_pasted_command() {
        let token =
            JoinToken::generate(pvc_identity::Ca::create("c-1", jiff::Timestamp::now()).unwrap().pin());
        let mut survey = survey();
        survey.places.push(Place {
            address: "127.0.0.1".parse().unwrap(),
            prefix: 8,
            mtu: 1500,
            device: "eth3".to_owned(),
            default_route: false,
            dynamic_for: None,
        });
        let pasted = format!("pvc-bootstrap join --coordinator 127.0.0.1:7741 --token {}", token.expose());
        let (mut console, screen) = typing(&format!("10.0.0\n127.0.0.1\npvcj1.x\n{pasted}\n"));
        let mut answers = Answers::default();
        join(&mut answers, &survey, Some(&mut console)).unwrap();
        assert_eq!(console.asked(), 2);
        assert_eq!(answers.coordinator, ["127.0.0.1:7741"]);
        assert_eq!(answers.token, Some(token.expose()));
        assert_eq!(answers.address, "127.0.0.1".parse().ok());
        assert_eq!(answers.upstream_device.as_deref(), Some("eth0"), "it has the default route");
        assert!(screen.text().contains("must be HOST or HOST:PORT"), "{}", screen.text());

        for (answers, says) in [
            (Answers::default(), "--coordinator"),
            (Answers { coordinator: vec!["127.0.0.1".to_owned()], ..Answers::default() }, "--token"),
        ] {
            let mut answers = answers;
            let error = join(&mut answers, &survey, None).unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
    }
}
