//! A simulated coordinator that implements `JoinService`.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use jiff::Timestamp;
use pvc_identity::{
    Alpn, Ca, ClientAuth, Identity, JoinToken, LeafSpec, ListenerOptions, TlsListener, TlsStore,
};
use pvc_proto::internal::v1::join_service_server::{JoinService, JoinServiceServer};
use pvc_proto::internal::v1::{
    AuthorityRequest, AuthorityResponse, BecomeMemberRequest, BecomeMemberResponse, Coordinator,
    KeepKeyRequest, KeepKeyResponse, ReadmitRequest, RedeemRequest, RedeemResponse, RenewRequest,
    RenewResponse, TakeAuthorityRequest, TakeAuthorityResponse,
};
use pvc_proto::v1::NodeRole;
use tonic::{Code, Request, Response, Status};
use tonic_types::{ErrorDetails, StatusExt};

#[derive(Clone)]
struct FakeCoordinator {
    /// Whether it chooses the role of a host that names none. Earlier versions refuse such a host.
    chooses_roles: bool,
    /// It sends hosts to the leader at `address`.
    follows: bool,
    ca: Arc<Ca>,
    token: String,
    address: SocketAddr,
    redeemed: Arc<AtomicUsize>,
}

#[tonic::async_trait]
impl JoinService for FakeCoordinator {
    async fn redeem(&self, request: Request<RedeemRequest>) -> Result<Response<RedeemResponse>, Status> {
        let request = request.into_inner();
        if self.follows {
            let info = ErrorDetails::with_error_info("not-leader", "pvc", HashMap::new());
            let mut status = Status::with_error_details(Code::Unavailable, "the leader is node hv1", info);
            status.metadata_mut().insert(pvc_client::LEADER_HINT, self.address.to_string().parse().unwrap());
            return Err(status);
        }
        if request.token != self.token {
            let info = ErrorDetails::with_error_info("token-known", "pvc", HashMap::new());
            return Err(Status::with_error_details(Code::PermissionDenied, "the token is not known", info));
        }
        let open = request.role() == NodeRole::Unspecified;
        if open && !self.chooses_roles {
            let info = ErrorDetails::with_error_info("must-be-set", "pvc", HashMap::new());
            return Err(Status::with_error_details(Code::InvalidArgument, "role: must be set", info));
        }
        self.redeemed.fetch_add(1, Ordering::SeqCst);
        let leaf = LeafSpec::new(Identity::node(&request.node).unwrap());
        let votes = open || request.role() == NodeRole::Coordinator;
        Ok(Response::new(RedeemResponse {
            cluster_id: self.ca.cluster_id().to_owned(),
            certificate_pem: self.ca.sign(&request.csr_pem, &leaf, Timestamp::now()).unwrap(),
            ca_pem: self.ca.cert_pem().to_owned(),
            coordinators: vec![Coordinator { node: "hv1".to_owned(), address: self.address.to_string() }],
            member_id: if votes { 7 } else { 0 },
            recoveries: 0,
            ca_key_pem: if votes { self.ca.key_pem().expose().to_owned() } else { String::new() },
        }))
    }

    async fn renew(&self, _: Request<RenewRequest>) -> Result<Response<RenewResponse>, Status> {
        Err(Status::unimplemented("a joining host renews nothing"))
    }

    async fn readmit(&self, _: Request<ReadmitRequest>) -> Result<Response<RenewResponse>, Status> {
        Err(Status::unimplemented("that is pvcd's call"))
    }

    async fn keep_key(&self, _: Request<KeepKeyRequest>) -> Result<Response<KeepKeyResponse>, Status> {
        Err(Status::unimplemented("that is pvcd's call"))
    }

    async fn look_at_authority(
        &self,
        _: Request<AuthorityRequest>,
    ) -> Result<Response<AuthorityResponse>, Status> {
        Err(Status::unimplemented("as a coordinator of an earlier version"))
    }

    async fn take_authority(
        &self,
        _: Request<TakeAuthorityRequest>,
    ) -> Result<Response<TakeAuthorityResponse>, Status> {
        Err(Status::unimplemented("that is a coordinator's call"))
    }

    async fn become_member(
        &self,
        _: Request<BecomeMemberRequest>,
    ) -> Result<Response<BecomeMemberResponse>, Status> {
        Err(Status::unimplemented("that is pvcd's call"))
    }
}

/// A running coordinator, and the token that it accepts.
pub struct Running {
    pub ca: Arc<Ca>,
    pub token: JoinToken,
    pub address: SocketAddr,
    pub follower: SocketAddr,
    /// How often the token was exchanged for a certificate.
    pub redeemed: Arc<AtomicUsize>,
}

/// Listens on a free port of this machine, with a certificate of this CA.
pub async fn listen(ca: &Ca) -> (SocketAddr, TlsListener) {
    let credentials = ca.issue(&LeafSpec::new(Identity::node("hv1").unwrap()), Timestamp::now()).unwrap();
    let store = TlsStore::new(credentials, Timestamp::now()).unwrap();
    let tcp = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = tcp.local_addr().unwrap();
    let options = ListenerOptions::new(ClientAuth::Optional, Alpn::H2);
    (address, TlsListener::new(tcp, store, options).unwrap())
}

pub async fn coordinator() -> Running {
    coordinator_that(true).await
}

/// `chooses_roles`: a host that names no role becomes a coordinator.
pub async fn coordinator_that(chooses_roles: bool) -> Running {
    let ca = Arc::new(Ca::create("5f3c1a50-0000-4000-8000-000000000001", Timestamp::now()).unwrap());
    let (address, listener) = listen(&ca).await;
    let token = JoinToken::generate(ca.pin());
    let redeemed = Arc::new(AtomicUsize::new(0));
    let service = FakeCoordinator {
        chooses_roles,
        follows: false,
        ca: ca.clone(),
        token: token.expose(),
        address,
        redeemed: redeemed.clone(),
    };
    let (follower, second) = listen(&ca).await;
    for (service, listener) in
        [(FakeCoordinator { follows: true, ..service.clone() }, second), (service, listener)]
    {
        tokio::spawn(
            tonic::transport::Server::builder()
                .add_service(JoinServiceServer::new(service))
                .serve_with_incoming(pvc_client::incoming(listener)),
        );
    }
    Running { ca, token, address, follower, redeemed }
}
