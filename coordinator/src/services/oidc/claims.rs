//! Redeems a code, and verifies the ID token. What must never happen here: a token counts that is for another client or sign-in,
//! or that no key of the provider has signed.

use jsonwebtoken::jwk::{AlgorithmParameters, Jwk};
use jsonwebtoken::{DecodingKey, Validation, decode, decode_header};
use pvc_model::provider::ProviderSpec;
use pvc_model::written::clip;
use serde::Deserialize;
use serde_json::Value;
use tonic::Status;

use super::client::{Client, unusable};
use super::failed;

const NAME_CLAIMS: [&str; 3] = ["preferred_username", "email", "sub"];

pub(super) struct Person {
    /// The claim `sub`.
    pub id: String,
    pub name: String,
    pub groups: Vec<String>,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
    access_token: Option<String>,
}

/// `nonce`: empty in the device flow.
pub(super) async fn identify(
    client: &Client<'_>,
    grant: &[(&str, &str)],
    nonce: &str,
) -> Result<Person, Status> {
    let (tokens, spec): (Tokens, _) =
        (client.post(&client.discovery.token_endpoint, grant).await?, client.spec);
    // Sign-ins are rare, and without a cache, new keys count at once.
    let keys: Value = client.get(&client.discovery.jwks_uri, None).await?;
    let mut claims = verified(spec, &keys, &tokens.id_token, nonce)
        .map_err(|why| failed(&format!("the provider's ID token {why}")))?;
    let groups_claim = if spec.groups_claim.is_empty() { "groups" } else { &spec.groups_claim };
    let name_claim = if spec.name_claim.is_empty() { NAME_CLAIMS[0] } else { &spec.name_claim };
    let is_incomplete =
        !spec.no_userinfo && [groups_claim, name_claim].iter().any(|name| claim(&claims, name).is_null());
    let access = tokens
        .access_token
        .filter(|token| is_incomplete && token.bytes().all(|byte| byte.is_ascii_graphic()));
    if let Some((endpoint, token)) = client.discovery.userinfo_endpoint.as_ref().zip(access) {
        let more: serde_json::Map<String, Value> = client.get(endpoint, Some(&token)).await?;
        if more.get("sub") != Some(&claims["sub"]) {
            return Err(failed("the provider's userinfo is of another user"));
        }
        for (name, value) in more {
            claims.as_object_mut().map(|claims| claims.entry(name).or_insert(value));
        }
    }
    let text = |name: &str| {
        claim(&claims, name)
            .as_str()
            .map(|text| text.trim().replace(char::is_control, " "))
            .filter(|text| !text.is_empty())
    };
    let name =
        if spec.name_claim.is_empty() { NAME_CLAIMS.into_iter().find_map(text) } else { text(name_claim) };
    let groups = claim(&claims, groups_claim);
    let groups = groups
        .as_array()
        .map_or(std::slice::from_ref(groups), Vec::as_slice)
        .iter()
        .filter_map(Value::as_str);
    Ok(Person {
        id: text("sub")
            .filter(|id| id.len() <= 255)
            .ok_or_else(|| unusable("its users have no valid claim sub"))?,
        name: clip(&name.ok_or_else(|| unusable(&format!("it sends no claim {name_claim}")))?, 100)
            .into_owned(),
        groups: groups.map(str::to_owned).collect(),
    })
}

/// Names of claims may be URLs, so the whole name is tried before its dots.
fn claim<'c>(claims: &'c Value, name: &str) -> &'c Value {
    claims.get(name).unwrap_or_else(|| name.split('.').fold(claims, |object, key| &object[key]))
}

fn verified(spec: &ProviderSpec, keys: &Value, token: &str, nonce: &str) -> Result<Value, String> {
    let header = decode_header(token).map_err(|_| "has an unknown form or algorithm".to_owned())?;
    let mut validation = Validation::new(header.alg);
    validation.set_issuer(&[&spec.issuer]);
    validation.set_audience(&[&spec.client_id]);
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    validation.validate_nbf = true;
    // The set may have keys of kinds that are not known here. A shared key in it would be public.
    let keys = keys["keys"].as_array().into_iter().flatten().filter_map(|key| Jwk::deserialize(key).ok());
    let keys = keys.filter(|key| {
        !matches!(key.algorithm, AlgorithmParameters::OctetKey(_))
            && (header.kid.is_none() || key.common.key_id == header.kid)
    });
    let mut result = Err("is not signed with a public key of the provider".to_owned());
    for key in keys.filter_map(|key| DecodingKey::from_jwk(&key).ok()) {
        result = result.or_else(|_| {
            decode::<Value>(token, &key, &validation).map_err(|error| format!("is not valid: {error}"))
        });
    }
    let claims = result?.claims;
    let is_trusted =
        |audience: &Value| *audience == spec.client_id || spec.audiences.iter().any(|it| audience == it);
    if let Some(other) = claims["aud"].as_array().into_iter().flatten().find(|audience| !is_trusted(audience))
    {
        return Err(format!("is also for {other}; allow that with --audience"));
    }
    if claims.get("azp").is_some_and(|party| *party != spec.client_id)
        || !nonce.is_empty() && claims["nonce"] != nonce
    {
        return Err("is of another sign-in".to_owned());
    }
    Ok(claims)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
    use ring::signature::{Ed25519KeyPair, KeyPair as _};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_providers_token_for_this_sign_in_counts() {
        let [own, other] =
            [(); 2].map(|()| Ed25519KeyPair::generate_pkcs8(&ring::rand::SystemRandom::new()).unwrap());
        let public = Ed25519KeyPair::from_pkcs8(own.as_ref()).unwrap().public_key().as_ref().to_vec();
        let x = URL_SAFE_NO_PAD.encode(&public);
        let keys = json!({"keys": [{"kty": "new"}, {"kty": "oct", "k": x}, {"kty": "OKP", "crv": "Ed25519", "x": x}]});
        let spec = ProviderSpec {
            issuer: "https://id".into(),
            client_id: "pvc".into(),
            audiences: vec!["api".into()],
            ..Default::default()
        };
        let good =
            json!({"iss": "https://id", "aud": ["pvc", "api"], "sub": "1", "nonce": "n", "exp": u32::MAX});
        let counts = |claims: &Value, algorithm, key| {
            verified(&spec, &keys, &encode(&Header::new(algorithm), claims, &key).unwrap(), "n").is_ok()
        };
        assert!(counts(&good, Algorithm::EdDSA, EncodingKey::from_ed_der(own.as_ref())));
        assert!(!counts(&good, Algorithm::EdDSA, EncodingKey::from_ed_der(other.as_ref())));
        assert!(!counts(&good, Algorithm::HS256, EncodingKey::from_secret(&public)));
        let wrong = json!([
            ["iss", "https://other"],
            ["aud", "api"],
            ["aud", ["pvc", "other"]],
            ["azp", "api"],
            ["nonce", "m"],
            ["nonce", null],
            ["exp", 1],
            ["sub", null]
        ]);
        for change in wrong.as_array().unwrap() {
            let mut claims = good.clone();
            claims[change[0].as_str().unwrap()] = change[1].clone();
            assert!(!counts(&claims, Algorithm::EdDSA, EncodingKey::from_ed_der(own.as_ref())), "{change}");
        }
    }
}
