//! `/readyz`: whether a coordinator answers this gateway and accepts its certificate. It needs no token.

use std::time::Duration;

use axum::extract::{Request, State};
use pvc_proto::v1::WhoAmIRequest;
use pvc_proto::v1::cluster_service_client::ClusterServiceClient;
use tonic::Code;
use tonic_types::StatusExt as _;

use crate::failure::Failure;
use crate::rest;
use crate::router::Gateway;

pub const PATH: &str = "/readyz";
const WITHIN: Duration = Duration::from_secs(5);

pub async fn answer(State(gateway): State<Gateway>, request: Request) -> Result<&'static str, Failure> {
    let _places = rest::admit(&gateway, &request)?;
    let mut asked = tonic::Request::new(WhoAmIRequest {});
    asked.set_timeout(WITHIN);
    let Err(status) = ClusterServiceClient::new(gateway.upstream.clone()).who_am_i(asked).await else {
        return Ok("ok\n");
    };
    // A coordinator asks for a token only when it has accepted the certificate.
    if status.get_details_error_info().is_some_and(|info| info.reason == "token-needed") {
        return Ok("ok\n");
    }
    let why = match status.code() {
        Code::Unauthenticated | Code::PermissionDenied => {
            "the coordinators refuse this gateway's certificate"
        }
        _ => "no coordinator answers",
    };
    Err(Failure::unavailable("gateway-ready", why))
}
