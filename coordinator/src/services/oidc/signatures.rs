//! Lets `jsonwebtoken` verify signatures with ring, which PVC has for TLS. Its own providers would add a second cryptographic
//! library. Only public keys are accepted, and nothing is signed.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::signature::{self, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use ring::error::Unspecified;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256,
    RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256,
    RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512, RsaPublicKeyComponents, UnparsedPublicKey,
};

static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: verifier,
    key_utils: KeyUtils::new_unimplemented(),
};

/// Call this before a token is decoded.
pub(super) fn install() {
    // It fails from the second call on.
    let _ = RING.install_default();
}

fn verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>, Error> {
    if key.family() != algorithm.family() {
        return Err(ErrorKind::InvalidAlgorithm.into());
    }
    Ok(Box::new(PublicKey { algorithm: *algorithm, key: key.clone() }))
}

struct PublicKey {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl PublicKey {
    fn check(&self, message: &[u8], signature: &[u8]) -> Result<(), Unspecified> {
        match self.key.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                let parameters = match self.algorithm {
                    Algorithm::RS256 => &RSA_PKCS1_2048_8192_SHA256,
                    Algorithm::RS384 => &RSA_PKCS1_2048_8192_SHA384,
                    Algorithm::RS512 => &RSA_PKCS1_2048_8192_SHA512,
                    Algorithm::PS256 => &RSA_PSS_2048_8192_SHA256,
                    Algorithm::PS384 => &RSA_PSS_2048_8192_SHA384,
                    Algorithm::PS512 => &RSA_PSS_2048_8192_SHA512,
                    _ => return Err(Unspecified),
                };
                // Some providers in Java put a sign byte before it, which ring refuses.
                let n = n.strip_prefix(&[0]).unwrap_or(n);
                RsaPublicKeyComponents { n, e: e.as_slice() }.verify(parameters, message, signature)
            }
            DecodingKeyKind::SecretOrDer(point) => {
                let key = match self.algorithm {
                    Algorithm::ES256 => UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point),
                    Algorithm::ES384 => UnparsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, point),
                    Algorithm::EdDSA => UnparsedPublicKey::new(&ED25519, point),
                    _ => return Err(Unspecified),
                };
                key.verify(message, signature)
            }
        }
    }
}

impl Verifier<Vec<u8>> for PublicKey {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        self.check(message, signature).map_err(|Unspecified| signature::Error::new())
    }
}

impl JwtVerifier for PublicKey {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jsonwebtoken::crypto::verify;
    use jsonwebtoken::jwk::Jwk;
    use serde::Deserialize;

    use super::*;

    /// A public key, and signatures of `MESSAGE` that Node.js has made with its private key.
    #[derive(Deserialize)]
    struct Sample {
        key: Jwk,
        signatures: BTreeMap<String, String>,
    }

    const MESSAGE: &[u8] = b"header.claims";

    #[test]
    fn a_signature_is_valid_only_for_its_key_algorithm_and_message() {
        install();
        let samples: Vec<Sample> = serde_json::from_str(include_str!("signatures.json")).unwrap();
        let signatures = Vec::from_iter(samples.iter().flat_map(|sample| &sample.signatures));
        assert_eq!(signatures.len(), 9);
        for sample in &samples {
            let key = DecodingKey::from_jwk(&sample.key).unwrap();
            for (signed_with, signature) in &signatures {
                for (claimed, _) in &signatures {
                    let is_valid =
                        |message| verify(signature, message, &key, claimed.parse().unwrap()).unwrap_or(false);
                    let expected = claimed == signed_with && sample.signatures.contains_key(*claimed);
                    assert_eq!(is_valid(MESSAGE), expected, "{signed_with} as {claimed}");
                    assert!(!is_valid(b"header.other"), "{signed_with} as {claimed}");
                }
            }
        }
    }
}
