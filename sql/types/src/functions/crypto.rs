//! The hashing functions of `pgcrypto`, and those of `uuid-ossp`.

use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use hmac::{EagerHash, Hmac, KeyInit, Mac};
use sha2::Digest;
use uuid::{Builder, Uuid};

use super::Call;
use super::registry::{Body, Registry};
use super::string::octets;
use crate::error::{ensure, error};
use crate::{Datum, Error, Result};

/// Hashing cannot be cancelled, and takes about a second at this cost.
const BCRYPT_COST_MAX: u32 = 14;
const SALT: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::BCRYPT,
    NO_PAD.with_decode_allow_trailing_bits(true),
);
const RANDOM_BYTES_MAX: i64 = 1024;
/// From 1582-10-15 to 2000-01-01, in units of 100 ns.
const GREGORIAN_TICKS: u64 = 131_659_776_000_000_000;

pub(super) fn register(r: &mut Registry) {
    r.scalar(
        "digest(T, text) bytea in:pgcrypto for text bytea; hmac(T, T, text) bytea in:pgcrypto for \
         text bytea",
        |c| match c.text(c.args.len() - 1)?.to_ascii_lowercase().as_str() {
            "md5" => hash::<md5::Md5>(c),
            "sha1" => hash::<sha1::Sha1>(c),
            "sha224" => hash::<sha2::Sha224>(c),
            "sha256" => hash::<sha2::Sha256>(c),
            "sha384" => hash::<sha2::Sha384>(c),
            "sha512" => hash::<sha2::Sha512>(c),
            name => Err(error!(
                INVALID_PARAMETER_VALUE,
                "Cannot use \"{name}\": No such hash algorithm"
            )),
        },
    );
    r.scalar("gen_random_bytes(int4) bytea volatile in:pgcrypto", |c| {
        ensure!(
            (1..=RANDOM_BYTES_MAX).contains(&c.int(0)?),
            EXTERNAL_ROUTINE_INVOCATION_EXCEPTION,
            "Length not in range"
        );
        Ok(Datum::Bytea(
            (0..c.int(0)?).map(|_| rand::random()).collect(),
        ))
    });
    r.scalar("gen_salt(text, int4?) text volatile in:pgcrypto", |c| {
        if c.text(0)? != "bf" {
            return Err(Error::unsupported("a salt type other than bf"));
        }
        let cost = check_cost(c.optional_int(1).unwrap_or(6))?;
        Ok(format!("$2a${cost:02}${}", SALT.encode(rand::random::<[u8; 16]>())).into())
    });
    r.scalar("crypt(text, text) text in:pgcrypto", crypt);
    r.add(
        "pgp_sym_encrypt pgp_sym_decrypt pgp_pub_encrypt pgp_pub_decrypt encrypt decrypt armor \
         dearmor(any...) bytea in:pgcrypto",
        Body::Unsupported,
    );
    r.scalar(
        "gen_random_uuid() uuid volatile in:pgcrypto; uuid_generate_v4() uuid volatile \
         in:uuid-ossp",
        |_| Ok(value(Uuid::new_v4())),
    );
    // The node is random and marked as multicast, as the standard prescribes where no network
    // address is used.
    r.scalar(
        "uuid_generate_v1 uuid_generate_v1mc() uuid volatile in:uuid-ossp",
        |_| {
            let ticks = GREGORIAN_TICKS.saturating_add_signed(crate::now() * 10);
            let mut node = rand::random::<[u8; 6]>();
            node[0] |= 0x03;
            Ok(value(
                Builder::from_gregorian_timestamp(ticks, rand::random(), &node).into_uuid(),
            ))
        },
    );
    r.scalar("uuid_generate_v3(uuid, text) uuid in:uuid-ossp", |c| {
        Ok(value(
            Builder::from_md5_bytes(name_hash::<md5::Md5>(c)?).into_uuid(),
        ))
    });
    r.scalar("uuid_generate_v5(uuid, text) uuid in:uuid-ossp", |c| {
        Ok(value(
            Builder::from_sha1_bytes(name_hash::<sha1::Sha1>(c)?).into_uuid(),
        ))
    });
    r.scalar(
        "uuid_nil uuid_ns_dns uuid_ns_url uuid_ns_oid uuid_ns_x500() uuid in:uuid-ossp",
        |c| {
            Ok(value(match c.function.name {
                "uuid_ns_dns" => Uuid::NAMESPACE_DNS,
                "uuid_ns_url" => Uuid::NAMESPACE_URL,
                "uuid_ns_oid" => Uuid::NAMESPACE_OID,
                "uuid_ns_x500" => Uuid::NAMESPACE_X500,
                _ => Uuid::nil(),
            }))
        },
    );
}

fn value(uuid: Uuid) -> Datum {
    Datum::Uuid(uuid.into_bytes())
}

fn hash<H: EagerHash>(c: &Call) -> Result<Datum> {
    if c.function.name == "digest" {
        return Ok(H::digest(octets(c)?)[..].into());
    }
    let mac = Hmac::<H>::new_from_slice(octets(&Call {
        args: &c.args[1..],
        ..*c
    })?)
    .map_err(Error::internal)?;
    Ok(mac.chain_update(octets(c)?).finalize().into_bytes()[..].into())
}

fn name_hash<H: Digest>(c: &Call) -> Result<[u8; 16]> {
    let Datum::Uuid(namespace) = &c.args[0] else {
        return Err(c.function.misused());
    };
    H::new()
        .chain_update(namespace)
        .chain_update(c.text(1)?)
        .finalize()[..16]
        .try_into()
        .map_err(Error::internal)
}

fn check_cost(cost: i64) -> Result<u32> {
    ensure!(
        (4..=BCRYPT_COST_MAX.into()).contains(&cost),
        INVALID_PARAMETER_VALUE,
        "the cost of bf must be between 4 and {BCRYPT_COST_MAX}"
    );
    Ok(cost as u32)
}

fn crypt(c: &Call) -> Result<Datum> {
    let setting = c
        .text(1)?
        .strip_prefix("$2a$")
        .ok_or_else(|| Error::unsupported("a salt type other than bf"))?;
    let parse = || {
        let (cost, rest) = setting.split_once('$')?;
        Some((
            cost.parse().ok()?,
            SALT.decode(rest.get(..22)?).ok()?.try_into().ok()?,
        ))
    };
    let (cost, salt) = parse().ok_or_else(|| error!(INVALID_PARAMETER_VALUE, "invalid salt"))?;
    let hash =
        bcrypt::hash_with_salt(c.text(0)?, check_cost(cost)?, salt).map_err(Error::internal)?;
    c.env
        .check_interrupt()
        .map(|()| hash.format_for_version(bcrypt::Version::TwoA).into())
}
