//! Permissions: every method of every service is called by every kind of caller.

use jiff::Timestamp as Date;
use pvc_coordinator::services::Caller;
use pvc_coordinator::services::authz::{AuthContext, Credentials, admit, provider_user};
use pvc_identity::{ApiToken, Identity, PeerIdentity};
use pvc_model::change::Object;
use pvc_model::feature::OURS;
use pvc_model::node::NodeRole;
use pvc_model::token::{Token, TokenKind};
use pvc_model::{Command, Context, Node, Role, Timestamp, World, decide};
use pvc_proto::Method;
use tonic::{Code, Status};

use super::cluster::name;
use super::test_api::rule;

const CLUSTER: &str = "c-1";
const NOW: u64 = 1_800_000_000_000;
const OF_HOLDERS: [&str; 2] =
    ["/pvc.internal.v1.JoinService/Renew", "/pvc.internal.v1.JoinService/LookAtAuthority"];
const RAFT: &str = "pvc.internal.v1.RaftService";
const PEER: &str = "pvc.internal.v1.PeerService";
const HOST: &str = "pvc.internal.v1.HostService";

struct Bench {
    world: World,
    viewer: ApiToken,
    operator: ApiToken,
    admin: ApiToken,
    join: ApiToken,
}

impl Bench {
    /// hv1 is a coordinator and hv2 a hypervisor. There is an API token for each role, and a join token.
    fn new() -> Bench {
        let mut bench = Bench {
            world: World::default(),
            viewer: ApiToken::generate(),
            operator: ApiToken::generate(),
            admin: ApiToken::generate(),
            join: ApiToken::generate(),
        };
        bench.run(Command::FoundNode { name: name("hv1"), address: "hv1:1".into(), member_id: 1 });
        let tokens =
            [(&bench.viewer, Role::Viewer), (&bench.operator, Role::Operator), (&bench.admin, Role::Admin)];
        for create in tokens.map(|(token, role)| Command::CreateApiToken {
            name: name(role.as_str()),
            role,
            lifetime_seconds: 60,
            description: String::new(),
            secret_hash: token.secret_hash(),
        }) {
            bench.run(create);
        }
        let secret_hash = bench.join.secret_hash();
        bench.run(Command::CreateJoinToken {
            name: name("join"),
            lifetime_seconds: 60,
            node: None,
            secret_hash: secret_hash.clone(),
        });
        bench.run(Command::RedeemJoinToken {
            token: name("join"),
            secret_hash,
            node: name("hv2"),
            role: Some(NodeRole::Hypervisor),
            address: "hv2:1".into(),
            key_hash: "key".into(),
            standby: false,
        });
        bench
    }

    fn run(&mut self, command: Command) {
        let revision = self.world.revision + 1;
        let mut context = Context::new(Timestamp(NOW), "test", [revision, 7]);
        let changes = decide(&self.world, &command, &mut context).expect("accepted");
        self.world.apply(&changes, revision);
    }

    fn admit(&self, path: &str, credentials: &Credentials<'_>) -> Result<Caller, Status> {
        self.admit_at(NOW, path, credentials)
    }

    fn admit_at(&self, now: u64, path: &str, credentials: &Credentials<'_>) -> Result<Caller, Status> {
        admit(AuthContext { world: &self.world, cluster_id: CLUSTER, now: Timestamp(now) }, path, credentials)
    }
}

fn peer_of(cluster: &str, identity: &str, not_after_ms: u64) -> PeerIdentity {
    PeerIdentity {
        cluster_id: cluster.to_owned(),
        identity: identity.parse::<Identity>().expect("an identity"),
        not_before: Date::UNIX_EPOCH,
        not_after: Date::from_millisecond(not_after_ms as i64).expect("a date"),
        fingerprint: String::new(),
        key_hash: String::new(),
        serial: String::new(),
    }
}

fn peer(identity: &str) -> PeerIdentity {
    peer_of(CLUSTER, identity, NOW + 1)
}

fn bearer(token: &ApiToken) -> String {
    format!("Bearer {}", token.expose())
}

/// The methods that a user with this role may call. They include those that are open to every holder of a
/// certificate.
fn as_person(role: Role) -> impl Fn(&Method) -> bool {
    move |method| match method.role {
        Role::Viewer => true,
        Role::Operator => role >= Role::Operator,
        Role::Admin => role == Role::Admin,
        Role::Node => method.anonymous,
    }
}

fn as_node(method: &Method) -> bool {
    matches!(method.role, Role::Viewer | Role::Node)
}

fn open_to_holders(method: &Method) -> bool {
    method.anonymous || OF_HOLDERS.contains(&method.path)
}

type MethodFilter = Box<dyn Fn(&Method) -> bool>;

struct Kind {
    what: &'static str,
    peer: Option<PeerIdentity>,
    authorization: Option<String>,
    on_behalf_of: Option<&'static str>,
    /// The identity that the caller gets. `may` are the methods that it may call.
    identity: &'static str,
    may: MethodFilter,
}

impl Kind {
    fn new(
        what: &'static str,
        peer: Option<PeerIdentity>,
        identity: &'static str,
        may: impl Fn(&Method) -> bool + 'static,
    ) -> Kind {
        Kind { what, peer, authorization: None, on_behalf_of: None, identity, may: Box::new(may) }
    }

    fn showing(self, header: String) -> Kind {
        Kind { authorization: Some(header), ..self }
    }

    fn for_another(self, other: &'static str) -> Kind {
        Kind { on_behalf_of: Some(other), ..self }
    }

    fn credentials(&self) -> Credentials<'_> {
        Credentials {
            peer: self.peer.as_ref(),
            authorization: self.authorization.as_deref(),
            on_behalf_of: self.on_behalf_of,
        }
    }
}

fn kinds(bench: &Bench) -> Vec<Kind> {
    let service = || Some(peer("service/api"));
    let (hv1, hv2) = (|| Some(peer("node/hv1")), || Some(peer("node/hv2")));
    let nothing = |_: &Method| false;
    let for_hosts = |method: &Method| as_node(method) && ![RAFT, HOST, PEER].contains(&method.service);
    // For forwarded Renew calls only the identity is known.
    let token = |token: &ApiToken, what, identity, role| {
        Kind::new(what, service(), identity, as_person(role)).showing(bearer(token))
    };
    vec![
        Kind::new("a stranger", None, "anonymous", |method| method.anonymous),
        Kind::new("a program with a token alone", None, "token/operator", |method| {
            as_person(Role::Operator)(method) && !OF_HOLDERS.contains(&method.path)
        })
        .showing(bearer(&bench.operator)),
        Kind::new("a program with a join token alone", None, "", |method| method.anonymous)
            .showing(bearer(&bench.join)),
        Kind::new("a person", Some(peer("admin/root")), "admin/root", as_person(Role::Admin)),
        Kind::new("a service without a token", service(), "service/api", open_to_holders),
        token(&bench.viewer, "a viewer's token", "token/viewer", Role::Viewer),
        token(&bench.operator, "an operator's token", "token/operator", Role::Operator),
        token(&bench.admin, "an admin's token", "token/admin", Role::Admin),
        Kind::new("a join token", service(), "", |m| OF_HOLDERS.contains(&m.path))
            .showing(bearer(&bench.join)),
        Kind::new("an unknown token", service(), "", |m| OF_HOLDERS.contains(&m.path))
            .showing(bearer(&ApiToken::generate())),
        Kind::new("nonsense", service(), "", |m| OF_HOLDERS.contains(&m.path)).showing("Basic abc".into()),
        Kind::new("a coordinator", hv1(), "node/hv1", as_node),
        Kind::new("a hypervisor", hv2(), "node/hv2", for_hosts),
        // A replica may not know a node yet. `services::raft` decides about Raft calls of such nodes.
        Kind::new("a removed node", Some(peer("node/hv9")), "node/hv9", |m| m.service == RAFT),
        Kind::new("another cluster's admin", Some(peer_of("c-2", "admin/root", NOW + 1)), "", nothing),
        Kind::new("another cluster's node", Some(peer_of("c-2", "node/hv1", NOW + 1)), "", nothing),
        Kind::new("an ended certificate", Some(peer_of(CLUSTER, "admin/root", NOW)), "", nothing),
        Kind::new("a node's ended certificate", Some(peer_of(CLUSTER, "node/hv1", NOW - 1)), "", nothing),
        Kind::new("for a person", hv1(), "admin/bob", as_person(Role::Admin)).for_another("admin/bob"),
        Kind::new("for a token", hv1(), "token/operator", as_person(Role::Operator))
            .for_another("token/operator"),
        Kind::new("for a hypervisor", hv1(), "node/hv2", as_node).for_another("node/hv2"),
        Kind::new("for a service", hv1(), "service/api", open_to_holders).for_another("service/api"),
        Kind::new("for a stranger", hv1(), "anonymous", open_to_holders).for_another("anonymous"),
        Kind::new("for a removed node", hv1(), "", nothing).for_another("node/hv9"),
        Kind::new("for a revoked token", hv1(), "", nothing).for_another("token/gone"),
        Kind::new("for a join token", hv1(), "", nothing).for_another("token/join"),
        Kind::new("for a made-up kind", hv1(), "", nothing).for_another("root"),
        Kind::new("a stranger for another", None, "", nothing).for_another("admin/root"),
        Kind::new("a hypervisor for another", hv2(), "", nothing).for_another("admin/root"),
        Kind::new("a removed node for another", Some(peer("node/hv9")), "", nothing)
            .for_another("admin/root"),
        Kind::new("a person for another", Some(peer("admin/root")), "", nothing).for_another("admin/bob"),
        Kind::new("a token for another", service(), "", nothing)
            .showing(bearer(&bench.admin))
            .for_another("admin/root"),
    ]
}

#[test]
fn every_method_by_every_kind_of_caller() {
    let bench = Bench::new();
    let mut wrong = Vec::new();
    for kind in kinds(&bench) {
        for method in pvc_proto::methods() {
            let answer = bench.admit(method.path, &kind.credentials());
            let expected = (kind.may)(method);
            match answer {
                Ok(caller) if expected => {
                    let renews = OF_HOLDERS.contains(&method.path) && kind.authorization.is_some();
                    let identity = match kind.peer {
                        None if method.anonymous => "anonymous",
                        _ if renews => "service/api",
                        _ => kind.identity,
                    };
                    assert_eq!(caller.identity, identity, "{} at {}", kind.what, method.path);
                }
                Ok(caller) => wrong.push(format!("{} may {} as {}", kind.what, method.path, caller.identity)),
                Err(status) if expected => {
                    wrong.push(format!("{} may not {}: {status}", kind.what, method.path))
                }
                Err(status) => {
                    let known = matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied);
                    assert!(known && !rule(&status).is_empty(), "{} at {}: {status}", kind.what, method.path);
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn refusals_name_their_rule() {
    let bench = Bench::new();
    let list = "/pvc.v1.VmService/ListVms";
    let create = "/pvc.v1.VmService/CreateVm";
    let refused = |path: &str, kind: &str| {
        let kind = kinds(&bench).into_iter().find(|k| k.what == kind).expect("a kind");
        let status = bench.admit(path, &kind.credentials()).expect_err("refused");
        (status.code(), rule(&status))
    };
    for (path, kind, code, rule) in [
        (list, "a stranger", Code::Unauthenticated, "certificate-needed"),
        (list, "a service without a token", Code::Unauthenticated, "token-needed"),
        (list, "an unknown token", Code::Unauthenticated, "token-valid"),
        (list, "a join token", Code::Unauthenticated, "token-valid"),
        (create, "a viewer's token", Code::PermissionDenied, "role-needed"),
        (create, "a coordinator", Code::PermissionDenied, "role-needed"),
        (list, "a removed node", Code::PermissionDenied, "node-enrolled"),
        (list, "another cluster's admin", Code::PermissionDenied, "same-cluster"),
        (list, "an ended certificate", Code::Unauthenticated, "certificate-valid"),
        (list, "a person for another", Code::PermissionDenied, "on-behalf-of"),
        (list, "a hypervisor for another", Code::PermissionDenied, "on-behalf-of"),
        (list, "for a revoked token", Code::Unauthenticated, "token-valid"),
        ("/pvc.internal.v1.RaftService/Call", "a hypervisor", Code::PermissionDenied, "member-expelled"),
        // The layer lets `member-expelled` through to Raft.
        (
            "/pvc.internal.v1.RaftService/Call",
            "a hypervisor for another",
            Code::PermissionDenied,
            "on-behalf-of",
        ),
        ("/pvc.v1.VmService/Explode", "a person", Code::Unimplemented, "method-known"),
    ] {
        assert_eq!(refused(path, kind), (code, rule.to_owned()), "{kind} at {path}");
    }
}

/// Otherwise a leader whose clock jumps ahead gives no more leases, and all VMs are stopped.
#[test]
fn an_open_connection_of_a_node_lasts_as_long_as_its_key_is_the_nodes() {
    let mut bench = Bench::new();
    let in_ten_years = NOW + 3650 * 86_400_000;
    let hv2 = PeerIdentity { key_hash: "key".to_owned(), ..peer("node/hv2") };
    let credentials = Credentials { peer: Some(&hv2), ..Credentials::default() };
    let beat = "/pvc.internal.v1.AgentService/Heartbeat";
    bench.run(Command::KeepNodeKeys { node: name("hv2"), key_hashes: vec!["key".to_owned()] });
    assert_eq!(bench.admit_at(in_ten_years, beat, &credentials).expect("admitted").identity, "node/hv2");
    bench.run(Command::KeepNodeKeys { node: name("hv2"), key_hashes: vec!["next".to_owned()] });
    let refusal = bench.admit_at(in_ten_years, beat, &credentials).expect_err("an earlier key");
    assert_eq!(rule(&refusal), "certificate-valid");
}

#[test]
fn a_token_is_good_until_it_ends_or_is_revoked() {
    let mut bench = Bench::new();
    let list = "/pvc.v1.VmService/ListVms";
    let (own, header) = (peer_of(CLUSTER, "service/api", NOW + 100_000), bearer(&bench.viewer));
    let coordinator = peer_of(CLUSTER, "node/hv1", NOW + 100_000);
    let shown = Credentials { peer: Some(&own), authorization: Some(&header), on_behalf_of: None };
    let forwarded =
        Credentials { peer: Some(&coordinator), authorization: None, on_behalf_of: Some("token/viewer") };
    for credentials in [&shown, &forwarded] {
        assert_eq!(
            bench.admit_at(NOW + 59_999, list, credentials).map(|c| c.role).ok(),
            Some(Some(Role::Viewer))
        );
        let ended = bench.admit_at(NOW + 60_000, list, credentials).expect_err("ended");
        assert_eq!(rule(&ended), "token-valid");
    }
    bench.run(Command::RevokeToken { name: name("viewer") });
    for credentials in [&shown, &forwarded] {
        assert_eq!(rule(&bench.admit(list, credentials).expect_err("revoked")), "token-valid");
    }
}

#[test]
fn health_reflection_and_figures_are_for_viewers() {
    let bench = Bench::new();
    for path in [
        "/grpc.health.v1.Health/Check",
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        "/metrics",
    ] {
        for kind in kinds(&bench) {
            let expected = match kind.what {
                "a stranger" | "for a stranger" | "a service without a token" | "for a service" => false,
                "a removed node" => false,
                _ => !kind.identity.is_empty(),
            };
            assert_eq!(bench.admit(path, &kind.credentials()).is_ok(), expected, "{} at {path}", kind.what);
        }
    }
}

#[test]
fn the_former_host_of_a_node_is_refused() {
    const CERTIFY: &str = "/pvc.internal.v1.MigrationService/Certify";
    const HEARTBEAT: &str = "/pvc.internal.v1.AgentService/Heartbeat";
    let mut bench = Bench::new();
    for node in bench.world.nodes.clone().values() {
        let mut node = Node::clone(node);
        node.status.facts.level = OURS.newest;
        bench.world.put(Object::Node(node));
    }
    bench.run(Command::RaiseLevel { leader: OURS });
    for (new, old) in [("second", "key"), ("key", "second")] {
        bench.run(Command::DeleteNode { name: name("hv2"), expected_revision: 0 });
        let (token, secret_hash) = (name(&format!("for-{new}")), String::from(new));
        bench.run(Command::CreateJoinToken {
            name: token.clone(),
            lifetime_seconds: 60,
            node: None,
            secret_hash: secret_hash.clone(),
        });
        bench.run(Command::RedeemJoinToken {
            token,
            secret_hash,
            node: name("hv2"),
            role: Some(NodeRole::Hypervisor),
            address: "hv2:1".into(),
            key_hash: new.into(),
            standby: false,
        });
        for path in [HEARTBEAT, CERTIFY, OF_HOLDERS[0]] {
            let call = |key: &str| {
                let peer = PeerIdentity { key_hash: key.to_owned(), ..peer("node/hv2") };
                bench.admit(path, &Credentials { peer: Some(&peer), ..Credentials::default() })
            };
            call(new).expect("the present host");
            assert_eq!(rule(&call(old).expect_err("the former host")), "node-enrolled", "{path}");
        }
    }

    let mut node = Node::clone(&bench.world.nodes[&name("hv2")]);
    node.spec.role = NodeRole::Coordinator;
    bench.world.put(Object::Node(node));
    let call_raft = |key: &str, on_behalf_of: Option<&'static str>| {
        let peer = PeerIdentity { key_hash: key.to_owned(), ..peer("node/hv2") };
        let credentials = Credentials { peer: Some(&peer), authorization: None, on_behalf_of };
        bench.admit("/pvc.internal.v1.RaftService/Call", &credentials)
    };
    assert!(!call_raft("key", None).expect("the present host").is_former_host);
    assert!(call_raft("second", None).expect("Raft refuses it").is_former_host);
    assert_eq!(rule(&call_raft("second", Some("node/hv1")).expect_err("the former host")), "node-enrolled");
}

#[test]
fn users_of_the_provider_with_one_name_differ_in_the_audit_log() {
    let mut bench = Bench::new();
    for id in ["viewer", "operator"] {
        let session = Token {
            kind: TokenKind::Visit { identity: "oidc/ada".into(), role: Role::Viewer },
            description: format!("session of the provider's user {id}"),
            ..Token::clone(&bench.world.tokens[&name(id)])
        };
        bench.world.tokens.insert(name(id), session.into());
    }
    let coordinator = peer_of(CLUSTER, "node/hv1", NOW + 1);
    for (token, id) in [(&bench.viewer, "viewer"), (&bench.operator, "operator")] {
        let header = format!("Bearer {}", token.expose());
        let session = format!("token/{id}");
        let direct = Credentials { authorization: Some(&header), ..Credentials::default() };
        let forwarded =
            Credentials { peer: Some(&coordinator), on_behalf_of: Some(&session), ..Credentials::default() };
        for credentials in [direct, forwarded] {
            let caller = bench.admit("/pvc.v1.VmService/ListVms", &credentials).expect("admitted");
            assert_eq!(caller.identity, "oidc/ada");
            assert_eq!(caller.pass.origin.actor_id, id);
        }
        assert_eq!(provider_user(&bench.world, &header).as_deref(), Some(id));
    }
}
