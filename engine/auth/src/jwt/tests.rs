//! Tests for each key type and for invalid tokens.

use super::*;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::hmac;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};

/// A fixed RSA key and tokens signed with it, because `ring` cannot generate RSA keys.
const MODULUS: &str = "qYH_NeAWGzx2C5NKgeNV0UGiCaMxVDHz3cIxZUXmvq8HsoucSNMy4Du8qG_kteaiJYtRgF83ippe\
    exJA7sjPYihWUiu90l_O5CmekoP8GBpTuXlLaVNvIP9P8HI4CdRKozsMQ2FJf8ozYJ1C0MQn06s0eOGeBJwDf6EQWg2TGid\
    -R8GQZ5-CqMYlhCP2edlmVidlfUWviugIZgzkn9WfWlgisO_4N1_hws3Gmtep9PAxBY15CXqfqW2qPRbg4nESaSjjRyb9Os\
    h-3Xiixp7mwCHai0Vs1ZkbMTYlMz4MsKpot17RJwUiadYhi4qpr_V8BKaI_jf3gI5beReRbSoNaQ";
const SIGNED_RS256: &str = "eyJhbGciOiJSUzI1NiIsImtpZCI6InJzYSJ9.eyJzdWIiOiJhbGljZSIsImF1ZCI6ImNvcm\
    V3aGVlbCIsImV4cCI6MjAwMDAwMDAwMH0.AzfBE19QvQ568-4pc8LRHrnDIIlhnjppGY_Qk_SoCEcNyIU9OA8ShS49WU3oU\
    oNsNtyExCzFm8lmww4phBqZRHHpMkeQ_-3mu2hM8LrQCuW2UwjNKs--qINwC-DjfeAvanrMnJ5cyXV07GNq9roAs5ZfVLN3\
    kG08Kyy-Dzl_S9G97If2Yh2Df7OIdsqMR-l-vxD2cNpObozybf9Nd7RzZ8QxFsT8zdM2u82ahAnQkBQACPMCtYDJz656Ht5\
    UJ9FzjiikXYQsIhFgfZk2iRu6FghTXXYCVJe-H-QCGfQilMYJz79gFD5204h4qVdAs6-UAu2_RtALJsYHuZPu-KdZ8Q";
const SIGNED_PS384: &str = "eyJhbGciOiJQUzM4NCIsImtpZCI6InJzYSJ9.eyJzdWIiOiJhbGljZSIsImF1ZCI6ImNvcm\
    V3aGVlbCIsImV4cCI6MjAwMDAwMDAwMH0.LhLbXUKCz5JtkGkrDFyfFe2mC-6cVbEWPv9QRgQomVPdAZy1LlBq94mFnWLUK\
    BzgQHqXUiSu9MwoXsRSqbwwz55dtKiB4CItvAv5NA5dX-m0ZMDY9xlojFOIATigmYPmytcqhj1mYq97pYA58fAc9jgr332R\
    kF9WI9x6DQUjVK2GNCzZbMyIYtBMcstfq70YWFHVhXbmBV5yfImQxwLS-cRupuKSyZOv-9BqEAGUSJLvTCEiPCkZ_82KGOO\
    MJNsyG2193jObl7m6JipNJhE9XbdDUJNLviOcrGGTqkpYuOO4JSSlNfxQgiEmy7v8kN0UtIXFFWVVFXA67qguIzBBjQ";

const SECRET: &[u8] = b"a secret of thirty-two bytes at least";
const NOW_S: u64 = 1_900_000_000;

fn text(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// A token with this header and these claims, signed by `sign`.
fn token(header: &str, claims: &str, sign: impl FnOnce(&[u8]) -> Vec<u8>) -> String {
    let message = format!("{}.{}", text(header.as_bytes()), text(claims.as_bytes()));
    let signature = text(&sign(message.as_bytes()));
    format!("{message}.{signature}")
}

fn hs256(message: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), message)
        .as_ref()
        .to_vec()
}

/// Loads a key set, after applying `change` to the settings.
fn load(
    name: &str,
    keys: &str,
    change: impl FnOnce(&mut JwtSettings),
) -> Result<JwtSettings, String> {
    let path = std::env::temp_dir().join(format!("corewheel-jwks-{name}-{}", std::process::id()));
    std::fs::write(&path, format!(r#"{{"keys": [{keys}]}}"#)).unwrap();
    let mut settings = JwtSettings {
        keys_file: Some(path.clone()),
        audiences: vec!["corewheel".into()],
        ..JwtSettings::default()
    };
    change(&mut settings);
    let loaded = settings.load();
    std::fs::remove_file(path).unwrap();
    loaded.map(|()| settings)
}

/// The user and expiry time of a valid token.
fn verify_identity(settings: &JwtSettings, token: &str) -> Option<(String, u64)> {
    let proven = settings
        .trust(token.as_bytes())?
        .verify_identity(token.as_bytes(), NOW_S)?;
    Some((
        String::from_utf8(proven.user.into()).unwrap(),
        proven.until_s.unwrap(),
    ))
}

fn secret_key() -> String {
    format!(r#"{{"kty": "oct", "kid": "hs", "k": "{}"}}"#, text(SECRET))
}

#[test]
fn every_kind_of_signature_is_checked() {
    let rng = SystemRandom::new();
    let curve = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &rng).unwrap();
    let curve =
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, curve.as_ref(), &rng).unwrap();
    let (x, y) = curve.public_key().as_ref()[1..].split_at(32);
    let edwards =
        Ed25519KeyPair::from_pkcs8(Ed25519KeyPair::generate_pkcs8(&rng).unwrap().as_ref()).unwrap();
    let keys = [
        format!(r#"{{"kty": "RSA", "kid": "rsa", "use": "sig", "e": "AQAB", "n": "{MODULUS}"}}"#),
        format!(
            r#"{{"kty": "EC", "kid": "es", "crv": "P-256", "x": "{}", "y": "{}"}}"#,
            text(x),
            text(y)
        ),
        format!(
            r#"{{"kty": "OKP", "kid": "ed", "crv": "Ed25519", "x": "{}"}}"#,
            text(edwards.public_key().as_ref())
        ),
        secret_key(),
        r#"{"kty": "EC", "kid": "unknown", "crv": "secp256k1", "x": "AA", "y": "AA"}"#.to_owned(),
    ];
    let settings = load("kinds", &keys.join(","), |_| {}).unwrap();
    let claims = r#"{"sub":"alice","aud":["other","corewheel"],"exp":2000000000}"#;
    let signed = [
        SIGNED_RS256.to_owned(),
        SIGNED_PS384.to_owned(),
        token(r#"{"alg":"ES256","kid":"es"}"#, claims, |message| {
            curve.sign(&rng, message).unwrap().as_ref().to_vec()
        }),
        token(r#"{"alg":"EdDSA"}"#, claims, |message| {
            edwards.sign(message).as_ref().to_vec()
        }),
        token(r#"{"alg":"HS256","kid":"hs"}"#, claims, hs256),
    ];
    for right in signed {
        assert_eq!(
            verify_identity(&settings, &right),
            Some(("alice".to_owned(), 2_000_000_060)),
            "{right}"
        );
        let (message, signature) = right.rsplit_once('.').unwrap();
        let first = if signature.starts_with('A') { "B" } else { "A" };
        assert_eq!(
            verify_identity(&settings, &format!("{message}.{first}{}", &signature[1..])),
            None
        );
        assert_eq!(verify_identity(&settings, &format!("{message}.")), None);
    }
    // A public key must not be accepted as an HMAC secret.
    let public = BASE64_URL_SAFE_NO_PAD.decode(MODULUS).unwrap();
    let forged = token(r#"{"alg":"HS256","kid":"rsa"}"#, claims, |message| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &public), message)
            .as_ref()
            .to_vec()
    });
    assert_eq!(verify_identity(&settings, &forged), None);
    assert_eq!(
        verify_identity(
            &settings,
            &token(r#"{"alg":"none"}"#, claims, |_| Vec::new())
        ),
        None
    );
}

#[test]
fn claims_are_validated() {
    let settings = load("claims", &secret_key(), |settings| {
        settings.issuers = vec!["https://id.example".into()]
    })
    .unwrap();
    let check = |claims: &str| {
        verify_identity(&settings, &token(r#"{"alg":"HS256"}"#, claims, hs256)).is_some()
    };
    assert!(check(
        r#"{"sub":"a","aud":"corewheel","iss":"https://id.example","exp":1900000001,"nbf":1900000000}"#
    ));
    assert!(
        check(r#"{"sub":"a","aud":"corewheel","iss":"https://id.example","exp":1899999941}"#),
        "a minute of clock skew is allowed"
    );
    for (wrong, why) in [
        (
            r#"{"sub":"a","aud":"corewheel","iss":"https://id.example"}"#,
            "no expiry",
        ),
        (
            r#"{"sub":"a","aud":"corewheel","iss":"https://id.example","exp":1899999940}"#,
            "expired",
        ),
        (
            r#"{"sub":"a","aud":"corewheel","iss":"https://id.example","exp":"2000000000"}"#,
            "exp is not a number",
        ),
        (
            r#"{"sub":"a","aud":"corewheel","iss":"https://id.example","exp":2000000000,"nbf":1900000061}"#,
            "not yet valid",
        ),
        (
            r#"{"sub":"a","aud":"corewheel","iss":"https://id.example","exp":2000000000,"nbf":"x"}"#,
            "nbf is not a number",
        ),
        (
            r#"{"sub":"a","aud":"other","iss":"https://id.example","exp":2000000000}"#,
            "wrong audience",
        ),
        (
            r#"{"sub":"a","iss":"https://id.example","exp":2000000000}"#,
            "no audience",
        ),
        (
            r#"{"sub":"a","aud":"corewheel","iss":"https://evil.example","exp":2000000000}"#,
            "wrong issuer",
        ),
        (
            r#"{"sub":"a","aud":"corewheel","exp":2000000000}"#,
            "no issuer",
        ),
        (
            r#"{"aud":"corewheel","iss":"https://id.example","exp":2000000000}"#,
            "no subject",
        ),
        (
            r#"{"sub":"","aud":"corewheel","iss":"https://id.example","exp":2000000000}"#,
            "empty subject",
        ),
        (
            r#"{"sub":7,"aud":"corewheel","iss":"https://id.example","exp":2000000000}"#,
            "sub is not a string",
        ),
    ] {
        assert!(!check(wrong), "{why}: {wrong}");
    }
    let claims = r#"{"email":"a@b.example","aud":"corewheel","exp":2000000000}"#;
    let by_mail = load("mail", &secret_key(), |settings| {
        settings.user_claim = "email".into()
    })
    .unwrap();
    assert_eq!(
        verify_identity(&by_mail, &token(r#"{"alg":"HS256"}"#, claims, hs256))
            .unwrap()
            .0,
        "a@b.example"
    );
    assert_eq!(
        verify_identity(
            &by_mail,
            &token(r#"{"alg":"HS256","crit":["x"],"x":1}"#, claims, hs256)
        ),
        None,
        "unknown critical header"
    );
    assert_eq!(
        verify_identity(
            &by_mail,
            &token(r#"{"alg":"HS256","kid":"other"}"#, claims, hs256)
        ),
        None,
        "signed with another key"
    );
}

#[test]
fn unusable_or_insecure_key_sets_are_rejected() {
    let why = |keys: &str| {
        load("refused", keys, |_| {})
            .unwrap_err()
            .split_once(": ")
            .unwrap()
            .1
            .to_owned()
    };
    assert!(why("").starts_with("no usable signing key"));
    assert!(
        why(r#"{"kty": "RSA", "use": "enc", "e": "AQAB", "n": "AQAB"}"#)
            .starts_with("no usable signing key")
    );
    assert_eq!(
        why(r#"{"kty": "oct", "k": "c2hvcnQ"}"#),
        "an HMAC secret is shorter than 32 bytes"
    );
    assert_eq!(why(r#""c2VjcmV0""#), "line 1: not a valid JWK Set");
    assert!(
        load("audience", &secret_key(), |settings| settings
            .audiences
            .clear())
        .unwrap_err()
        .contains("jwt-audience")
    );
    assert!(!format!("{:?}", load("shown", &secret_key(), |_| {})).contains(&text(SECRET)));
}

#[test]
fn a_key_set_may_have_a_byte_order_mark_and_a_zero_padded_modulus() {
    let padded = text(&[vec![0], BASE64_URL_SAFE_NO_PAD.decode(MODULUS).unwrap()].concat());
    let add_mark = |settings: &mut JwtSettings| {
        let path = settings.keys_file.as_ref().unwrap();
        std::fs::write(
            path,
            format!("\u{feff}{}", std::fs::read_to_string(path).unwrap()),
        )
        .unwrap();
    };
    let settings = load(
        "padded",
        &format!(r#"{{"kty": "RSA", "e": "AAEAAQ", "n": "{padded}"}}"#),
        add_mark,
    )
    .unwrap();
    assert_eq!(verify_identity(&settings, SIGNED_RS256).unwrap().0, "alice");
}

#[test]
fn keys_that_can_verify_nothing_are_reported_when_loaded() {
    let p521 = format!(
        r#"{{"kty": "EC", "crv": "P-521", "x": "{0}", "y": "{0}"}}"#,
        text(&[1; 66])
    );
    let rsa1024 = format!(
        r#"{{"kty": "RSA", "e": "AQAB", "n": "{}"}}"#,
        text(&[255; 128])
    );
    for key in [p521.replace('{', r#"{"alg": "ES512", "#), p521, rsa1024] {
        assert!(
            load("unusable", &key, |_| {})
                .unwrap_err()
                .ends_with(SUPPORTED),
            "{key}"
        );
        assert!(
            load("unusable", &format!("{key}, {}", secret_key()), |_| {}).is_ok(),
            "the other keys still work"
        );
    }
}
