//! Redeems a code, and verifies the ID token. What must never happen here: a token counts that is for another client or sign-in,
//! or that no key of the provider has signed.

use jsonwebtoken::jwk::{AlgorithmParameters, Jwk};
use jsonwebtoken::{DecodingKey, Validation, decode, decode_header};
use pvc_model::provider::{MailAddress, Person, ProviderSpec};
use serde::Deserialize;
use serde_json::Value;
use tonic::Status;

use super::client::{Client, unusable};
use super::{failed, signatures};

const NAME_CLAIMS: [&str; 3] = ["preferred_username", "email", "sub"];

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
    let claims = verified(spec, &keys, &tokens.id_token, nonce)
        .map_err(|why| failed(&format!("the provider's ID token {why}")))?;
    let access = tokens
        .access_token
        .filter(|token| needs_userinfo(spec, &claims) && token.bytes().all(|byte| byte.is_ascii_graphic()));
    let mut userinfo = Value::Null;
    if let Some((endpoint, token)) = client.discovery.userinfo_endpoint.as_ref().zip(access) {
        userinfo = client.get(endpoint, Some(&token)).await?;
        if userinfo.get("sub") != Some(&claims["sub"]) {
            return Err(failed("the provider's userinfo is of another user"));
        }
    }
    person(spec, &claims, &userinfo)
}

fn groups_claim(spec: &ProviderSpec) -> &str {
    if spec.groups_claim.is_empty() { "groups" } else { &spec.groups_claim }
}

fn name_claims(spec: &ProviderSpec) -> Vec<&str> {
    if spec.name_claim.is_empty() { NAME_CLAIMS.to_vec() } else { vec![&spec.name_claim] }
}

fn needs_userinfo(spec: &ProviderSpec, id_token: &Value) -> bool {
    let mut needed = vec![groups_claim(spec), name_claims(spec)[0]];
    if needed.contains(&"email") || spec.user_roles.keys().any(|user| user.contains('@')) {
        needed.extend(["email", "email_verified"]);
    }
    !spec.no_userinfo && needed.iter().any(|name| claim(id_token, name).is_null())
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(|text| text.trim().replace(char::is_control, " ")).filter(|text| !text.is_empty())
}

/// `email_verified` vouches only for the address beside it. Without one, it can still disown that of the `other` claims.
fn mail_address(claims: &Value, other: &Value) -> Option<MailAddress> {
    let mark = &claims["email_verified"];
    // Some providers send it as a string.
    let verified = (!mark.is_null()).then(|| mark.as_bool().unwrap_or(mark == "true"));
    let address =
        text(&claims["email"]).or_else(|| text(&other["email"]).filter(|_| verified == Some(false)))?;
    Some(MailAddress { address, verified })
}

fn person(spec: &ProviderSpec, id_token: &Value, userinfo: &Value) -> Result<Person, Status> {
    let value = |name: &str| match claim(id_token, name) {
        Value::Null => claim(userinfo, name),
        found => found,
    };
    let id = text(&id_token["sub"])
        .filter(|id| id.len() <= 255)
        .ok_or_else(|| unusable("its users have no valid claim sub"))?;
    let names: Vec<String> = name_claims(spec).into_iter().map(value).filter_map(text).collect();
    if names.is_empty() {
        return Err(unusable(&format!("it sends no claim {}", spec.name_claim)));
    }
    let groups = value(groups_claim(spec));
    let groups = groups.as_array().map_or(std::slice::from_ref(groups), Vec::as_slice);
    Ok(Person {
        id,
        names,
        groups: groups.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        addresses: mail_address(id_token, userinfo)
            .into_iter()
            .chain(mail_address(userinfo, id_token))
            .collect(),
    })
}

/// Names of claims may be URLs, so the whole name is tried before its dots.
fn claim<'c>(claims: &'c Value, name: &str) -> &'c Value {
    claims.get(name).unwrap_or_else(|| name.split('.').fold(claims, |object, key| &object[key]))
}

fn verified(spec: &ProviderSpec, keys: &Value, token: &str, nonce: &str) -> Result<Value, String> {
    signatures::install();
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
    use ring::hmac;
    use ring::signature::{Ed25519KeyPair, KeyPair as _};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_mark_counts_for_its_own_address_in_the_token_or_in_userinfo() {
        let admins = || [("ada@example.org".to_owned(), pvc_model::Role::Admin)].into();
        let by_group = ProviderSpec { groups_claim: "email".into(), roles: admins(), ..Default::default() };
        let by_user = ProviderSpec { user_roles: admins(), ..Default::default() };
        let marked = |mark: Value| json!({"sub": "1", "preferred_username": "ada", "email": "ada@example.org", "email_verified": mark});
        let admits = |spec: &ProviderSpec, id_token: &Value, userinfo: &Value| {
            spec.role_of(&person(spec, id_token, userinfo).unwrap()).is_some()
        };
        let unmarked = marked(Value::Null);
        for spec in [&by_group, &by_user] {
            for (mark, counts) in
                [(json!(true), true), (json!("true"), true), (json!(false), false), (json!("false"), false)]
            {
                let claims = marked(mark);
                assert_eq!(admits(spec, &claims, &Value::Null), counts, "{claims}");
                assert_eq!(admits(spec, &unmarked, &claims), counts, "{claims}");
            }
        }
        assert!(needs_userinfo(&by_group, &unmarked) && !needs_userinfo(&by_group, &marked(json!(true))));
        assert!(!admits(&by_group, &unmarked, &json!({"email_verified": false})));
        assert!(!admits(&by_user, &unmarked, &json!({"email": "eve@example.org", "email_verified": true})));
    }

    fn token<S: AsRef<[u8]>>(claims: &Value, algorithm: &str, sign: impl Fn(&[u8]) -> S) -> String {
        let header = URL_SAFE_NO_PAD.encode(json!({"alg": algorithm}).to_string());
        let message = format!("{header}.{}", URL_SAFE_NO_PAD.encode(claims.to_string()));
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(sign(message.as_bytes())))
    }

    #[test]
    fn only_the_providers_token_for_this_sign_in_counts() {
        let own = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
        let other = Ed25519KeyPair::from_seed_unchecked(&[2; 32]).unwrap();
        let shared = hmac::Key::new(hmac::HMAC_SHA256, own.public_key().as_ref());
        let x = URL_SAFE_NO_PAD.encode(own.public_key());
        let keys = json!({"keys": [{"kty": "new"}, {"kty": "oct", "k": x}, {"kty": "OKP", "crv": "Ed25519", "x": x}]});
        let spec = ProviderSpec {
            issuer: "https://id".into(),
            client_id: "pvc".into(),
            audiences: vec!["api".into()],
            ..Default::default()
        };
        let good =
            json!({"iss": "https://id", "aud": ["pvc", "api"], "sub": "1", "nonce": "n", "exp": u32::MAX});
        let counts = |token: String| verified(&spec, &keys, &token, "n").is_ok();
        assert!(counts(token(&good, "EdDSA", |message| own.sign(message))));
        assert!(!counts(token(&good, "EdDSA", |message| other.sign(message))));
        assert!(!counts(token(&good, "HS256", |message| hmac::sign(&shared, message))));
        assert!(!counts(token(&good, "none", |_| [])));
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
            assert!(!counts(token(&claims, "EdDSA", |message| own.sign(message))), "{change}");
        }
    }
}
