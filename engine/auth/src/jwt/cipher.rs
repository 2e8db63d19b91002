//! JWT signature verification, backed by `ring`.

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::signature::{self, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, EncodingKey};
use ring::hmac;
use ring::signature as ciphers;

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: unsupported_signer,
    verifier_factory: check_with,
    key_utils: KeyUtils::new_unimplemented(),
};

/// Installs the provider. Call before decoding a token; repeated calls are cheap.
pub(super) fn install() {
    // An error means that the same provider is already installed.
    let _ = PROVIDER.install_default();
}

fn unsupported_signer(_: &Algorithm, _: &EncodingKey) -> Result<Box<dyn JwtSigner>, Error> {
    Err(ErrorKind::UnsupportedAlgorithm.into())
}

fn check_with(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>, Error> {
    // Prevents algorithm confusion: a public key used as an HMAC secret would let anyone sign
    // tokens.
    if !key.family().algorithms().contains(algorithm) {
        return Err(ErrorKind::InvalidAlgorithm.into());
    }
    Ok(Box::new(Check {
        algorithm: *algorithm,
        key: key.clone(),
    }))
}

struct Check {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl JwtVerifier for Check {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Verifier<Vec<u8>> for Check {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let is_right = match self.key.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                let key = ciphers::RsaPublicKeyComponents { n, e };
                rsa(self.algorithm).is_some_and(|how| key.verify(how, message, signature).is_ok())
            }
            DecodingKeyKind::SecretOrDer(secret) => {
                match (hash(self.algorithm), curve(self.algorithm)) {
                    (Some(hash), _) => {
                        hmac::verify(&hmac::Key::new(hash, secret), message, signature).is_ok()
                    }
                    (None, Some(how)) => ciphers::UnparsedPublicKey::new(how, secret)
                        .verify(message, signature)
                        .is_ok(),
                    (None, None) => false,
                }
            }
        };
        if is_right {
            Ok(())
        } else {
            Err(signature::Error::new())
        }
    }
}

fn rsa(algorithm: Algorithm) -> Option<&'static ciphers::RsaParameters> {
    Some(match algorithm {
        Algorithm::RS256 => &ciphers::RSA_PKCS1_2048_8192_SHA256,
        Algorithm::RS384 => &ciphers::RSA_PKCS1_2048_8192_SHA384,
        Algorithm::RS512 => &ciphers::RSA_PKCS1_2048_8192_SHA512,
        Algorithm::PS256 => &ciphers::RSA_PSS_2048_8192_SHA256,
        Algorithm::PS384 => &ciphers::RSA_PSS_2048_8192_SHA384,
        Algorithm::PS512 => &ciphers::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

fn hash(algorithm: Algorithm) -> Option<hmac::Algorithm> {
    Some(match algorithm {
        Algorithm::HS256 => hmac::HMAC_SHA256,
        Algorithm::HS384 => hmac::HMAC_SHA384,
        Algorithm::HS512 => hmac::HMAC_SHA512,
        _ => return None,
    })
}

fn curve(algorithm: Algorithm) -> Option<&'static dyn ciphers::VerificationAlgorithm> {
    Some(match algorithm {
        Algorithm::ES256 => &ciphers::ECDSA_P256_SHA256_FIXED,
        Algorithm::ES384 => &ciphers::ECDSA_P384_SHA384_FIXED,
        Algorithm::EdDSA => &ciphers::ED25519,
        _ => return None,
    })
}
