//! `ProviderService`: single sign-on by OpenID Connect. The coordinator talks to the provider; clients only carry a code.
//!
//! A sign-in's state is encrypted and kept by the client, so any coordinator can finish it, and strangers can't fill any memory.

mod claims;
mod client;
mod signatures;

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pvc_identity::{ApiToken, Secret};
use pvc_model::bmc::Sealed;
use pvc_model::command::ProviderCommand;
use pvc_model::provider::{self, IDENTITY_PREFIX, Person, Provider};
use pvc_model::written::clip;
use pvc_model::{Command, Rejection, Revision, World};
use pvc_proto::convert::{FieldPath, Url, provider_spec};
use pvc_proto::v1;
use pvc_proto::v1::provider_service_server::ProviderService;
use serde::{Deserialize, Serialize};
use tonic::{Request, Response, Status};
use tonic_types::StatusExt as _;

use super::caller::Caller;
use super::objects::{Reply, Shown};
use super::secrets::{self, PROVIDER};
use super::shared::{Shared, name, refuse};
use super::token;
use crate::audit::calls;
use crate::core::Origin;
use crate::status;
use client::{Cache, Client, PROVIDER_WORKS, query};

const FLOW_OWNER: &str = "oidc-flow";
const FLOW_SECONDS: u64 = 600;
const NAME_CHARS_MAX: usize = 100;
const TEXT_BYTES_MAX: usize = 16 << 10;

pub struct Providers {
    shared: Shared,
    cache: Cache,
}

#[derive(Default, Serialize, Deserialize)]
struct Flow {
    /// Of the provider's settings.
    revision: Revision,
    until_ms: u64,
    state: String,
    nonce: String,
    verifier: String,
    redirect_uri: String,
    /// Empty: a browser's flow.
    device_code: String,
}

impl Shown for Provider {
    type Message = v1::Provider;

    fn message(_: &Shared, _: &World, provider: &Self) -> v1::Provider {
        v1::Provider { sealed_secret: Vec::new(), ..provider.into() }
    }
}

fn random() -> String {
    URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>())
}

fn failed(detail: &str) -> Status {
    status::unauthenticated("sign-in-valid", "sign-in", detail, "sign in again")
}

fn without_role(identity: &str, person: &Person) -> Status {
    let groups = if person.groups.is_empty() {
        "the provider names none".to_owned()
    } else {
        person.groups.join(", ")
    };
    let mut detail = format!("no group of yours has a role here ({groups}), nor has your ID {}", person.id);
    if let Some(mail) = person.addresses.iter().find(|mail| mail.verified == Some(false)) {
        detail += &format!("; the provider has not verified {}", mail.address);
    }
    status::denied("group-needed", identity, &detail, "ask an admin")
}

fn configured(world: &World) -> Result<Arc<Provider>, Status> {
    let missing = || {
        Rejection::precondition("provider-needed", "cluster", "it has no OpenID provider")
            .help("pvc cluster oidc set --help")
    };
    world.providers.get(&provider::name()).cloned().ok_or_else(|| refuse(missing()))
}

impl Providers {
    pub fn new(shared: Shared) -> Self {
        Providers { shared, cache: Cache::default() }
    }

    async fn client<'a>(&'a self, provider: &'a Provider) -> Result<Client<'a>, Status> {
        let secret = secrets::open(&self.shared, PROVIDER, &provider.secret)?;
        Client::new(&*self.shared.outside, &self.cache, &provider.spec, secret, Some(provider.meta.revision))
            .await
    }

    fn open_flow(&self, provider: &Provider, text: &str) -> Option<Flow> {
        let sealed = Sealed(URL_SAFE_NO_PAD.decode(text).ok()?);
        let flow: Flow =
            serde_json::from_str(secrets::open(&self.shared, FLOW_OWNER, &sealed).ok()?.expose()).ok()?;
        (flow.revision == provider.meta.revision && self.shared.wall_now().0 < flow.until_ms).then_some(flow)
    }

    async fn identify(
        &self,
        provider: &Provider,
        request: &v1::FinishOidcSignInRequest,
    ) -> Result<Person, Status> {
        let at = FieldPath::new("sign-in");
        at.at_most(request.flow.len().max(request.code.len()), TEXT_BYTES_MAX, "bytes").map_err(refuse)?;
        let flow = self
            .open_flow(provider, &request.flow)
            .ok_or_else(|| failed("it began too long ago, or the settings have changed"))?;
        let grant = match flow.device_code.as_str() {
            "" if Secret::new(&*flow.state) != Secret::new(&*request.state) => {
                return Err(failed("the provider's answer is for another sign-in"));
            }
            "" => vec![
                ("grant_type", "authorization_code"),
                ("code", &request.code),
                ("redirect_uri", &flow.redirect_uri),
                ("code_verifier", &flow.verifier),
            ],
            code => {
                vec![
                    ("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
                    ("device_code", code),
                    ("code_verifier", &flow.verifier),
                ]
            }
        };
        claims::identify(&self.client(provider).await?, &grant, &flow.nonce).await
    }
}

#[tonic::async_trait]
impl ProviderService for Providers {
    async fn get_provider(&self, request: Request<v1::GetProviderRequest>) -> Reply<v1::Provider> {
        self.shared.get::<Provider>(provider::name().as_str(), request.get_ref().consistency).await
    }

    async fn set_provider(&self, mut request: Request<v1::SetProviderRequest>) -> Reply<v1::Provider> {
        let at = FieldPath::new(PROVIDER);
        let mut spec = provider_spec(&at.field("spec"), request.get_ref().spec.as_ref()).map_err(refuse)?;
        let is_same = |old: &Arc<Provider>| {
            old.spec.client_id == spec.client_id
                && old.spec.issuer.trim_end_matches('/') == spec.issuer.trim_end_matches('/')
        };
        // A quick hash of the request is stored.
        let secret = match (
            request.get_mut().client_secret.take(),
            configured(&self.shared.world(0).await?).ok().filter(is_same),
        ) {
            (None, Some(old)) => secrets::open(&self.shared, PROVIDER, &old.secret)?,
            (given, _) => Secret::new(given.unwrap_or_default()),
        };
        at.field("client_secret").at_most(secret.expose().len(), 2048, "bytes").map_err(refuse)?;
        let sealed = secrets::seal(&self.shared, PROVIDER, secret.expose())?;
        spec.issuer = Client::new(&*self.shared.outside, &self.cache, &spec, secret, None)
            .await?
            .discovery
            .issuer
            .clone();
        self.shared
            .change::<Provider, _>(request, |_| {
                Ok(Command::Provider(ProviderCommand::Set { spec, secret: sealed }.into()))
            })
            .await
    }

    async fn delete_provider(
        &self,
        request: Request<v1::DeleteProviderRequest>,
    ) -> Reply<v1::DeleteProviderResponse> {
        self.shared.remove(request, |_| Ok(Command::Provider(ProviderCommand::Delete.into()))).await
    }

    async fn get_sign_in_options(&self, _: Request<v1::GetSignInOptionsRequest>) -> Reply<v1::SignInOptions> {
        let issuer = configured(&self.shared.core.world())
            .ok()
            .and_then(|it| Url::secure(&FieldPath::new(PROVIDER), &it.spec.issuer).ok());
        let outage = self.shared.quorum.outage(&self.shared);
        if outage.as_ref().is_some_and(|outage| outage.others_have_leader) {
            return Err(status::not_leader(None));
        }
        let no_quorum = outage.map(|it| it.message_with_help(&self.shared.node)).unwrap_or_default();
        Ok(Response::new(v1::SignInOptions {
            provider: issuer.map(|url| url.host).unwrap_or_default(),
            no_quorum,
        }))
    }

    async fn begin_oidc_sign_in(&self, request: Request<v1::BeginOidcSignInRequest>) -> Reply<v1::OidcFlow> {
        let provider = configured(&self.shared.world(0).await?)?;
        let (client, redirect) = (self.client(&provider).await?, &request.get_ref().redirect_uri);
        let mut flow = Flow {
            revision: provider.meta.revision,
            until_ms: self.shared.wall_now().plus_seconds(FLOW_SECONDS).0,
            verifier: random(),
            ..Flow::default()
        };
        let challenge =
            URL_SAFE_NO_PAD.encode(ring::digest::digest(&ring::digest::SHA256, flow.verifier.as_bytes()));
        let answer = if redirect.is_empty() {
            let (answer, code) = client.begin_device_flow(&challenge).await?;
            flow.device_code = code;
            answer
        } else {
            flow.redirect_uri = Url::secure(&FieldPath::new("sign-in").field("redirect_uri"), redirect)
                .map_err(refuse)?
                .whole();
            flow.state = random();
            flow.nonce = random();
            let mut parameters = query(&[
                ("response_type", "code"),
                ("client_id", &provider.spec.client_id),
                ("redirect_uri", &flow.redirect_uri),
                ("scope", &client.scope()),
                ("state", &flow.state),
                ("nonce", &flow.nonce),
                ("code_challenge", &challenge),
                ("code_challenge_method", "S256"),
            ]);
            if request.get_ref().choose_account {
                parameters += &format!("&prompt={}", client.discovery.account_prompt());
            }
            let endpoint = client::secure(&client.discovery.authorization_endpoint)?;
            v1::OidcFlow {
                url: format!("{endpoint}{}{parameters}", if endpoint.contains('?') { '&' } else { '?' }),
                ..v1::OidcFlow::default()
            }
        };
        let text = serde_json::to_string(&flow).map_err(|error| status::internal(&error.to_string()))?;
        Ok(Response::new(v1::OidcFlow {
            flow: URL_SAFE_NO_PAD.encode(secrets::seal(&self.shared, FLOW_OWNER, &text)?.0),
            ..answer
        }))
    }

    async fn finish_oidc_sign_in(
        &self,
        request: Request<v1::FinishOidcSignInRequest>,
    ) -> Reply<v1::CreateTokenResponse> {
        let (origin, request, provider) = (
            Caller::of(&request)?.pass.origin.clone(),
            request.into_inner(),
            configured(&self.shared.world(0).await?)?,
        );
        let record = |origin: &Origin, actor: &str, status: &Status| {
            let summary = format!("sign in at the OpenID provider ({})", status.message());
            calls::refusal(&self.shared, origin, actor, &summary, status)
        };
        let person = self.identify(&provider, &request).await.inspect_err(|status| {
            let is_unusable =
                status.get_details_error_info().is_some_and(|info| info.reason == PROVIDER_WORKS);
            if status.code() == tonic::Code::Unauthenticated || is_unusable {
                record(&origin, "anonymous", status);
            }
        })?;
        let user_name = clip(person.name(), NAME_CHARS_MAX).into_owned();
        let identity = format!("{IDENTITY_PREFIX}{user_name}");
        let origin = Origin { actor_id: person.id.clone(), ..origin };
        let Some(role) = provider.spec.role_of(&person) else {
            let status = without_role(&identity, &person);
            record(&origin, &identity, &status);
            return Err(status);
        };
        let secret = ApiToken::generate();
        let command = ProviderCommand::BeginSession {
            checked: provider.meta.revision,
            id: person.id,
            name: user_name,
            role,
            token: name("token", "id", &format!("session-{}", secret.id))?,
            secret_hash: secret.secret_hash(),
            lifetime_seconds: request.lifetime_seconds,
        };
        let committed = self
            .shared
            .submit(&Caller::new(identity, None).coming_from(origin), Command::Provider(command.into()), "")
            .await?;
        token::answer(&committed, secret.expose(), |stored| secret.matches_hash(stored))
    }
}
