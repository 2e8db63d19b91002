//! Functions and operators on network addresses.

use super::Call;
use super::registry::Registry;
use crate::error::{ensure, error};
use crate::network::Network;
use crate::{Datum, Result, Type};

pub(super) fn register(r: &mut Registry) {
    r.scalar("<< <<= >> >>= &&(inet, inet) bool", |c| {
        let a = arg(c, 0)?;
        let b = arg(c, 1)?;
        let name = c.function.name;
        let holds =
            (!name.starts_with('<') && a.contains(b)) || (!name.starts_with('>') && b.contains(a));
        Ok((holds && (a.prefix != b.prefix || !matches!(name, "<<" | ">>"))).into())
    });
    r.scalar("host(inet) text", |c| Ok(arg(c, 0)?.host().into()));
    r.scalar("abbrev(inet) text", |c| {
        Ok(arg(c, 0)?.format(Type::Inet).into())
    });
    r.scalar("family(inet) int4", |c| {
        Ok(if arg(c, 0)?.width == 32 { 4 } else { 6 }.into())
    });
    r.scalar("masklen(inet) int4", |c| {
        Ok(i64::from(arg(c, 0)?.prefix).into())
    });
    r.scalar("network(inet) cidr", |c| Ok(arg(c, 0)?.masked().into()));
    r.scalar("broadcast(inet) inet", |c| {
        arg(c, 0).map(|own| {
            Network {
                address: own.address | own.host_mask(),
                ..own
            }
            .into()
        })
    });
    r.scalar("netmask hostmask(inet) inet", |c| {
        let own = arg(c, 0)?;
        let address = own.host_mask()
            ^ if c.function.name == "netmask" {
                all_bits(own)
            } else {
                0
            };
        Ok(Network {
            address,
            prefix: own.width,
            ..own
        }
        .into())
    });
    r.scalar("set_masklen(T, int4) T for inet cidr", |c| {
        let own = arg(c, 0)?;
        let prefix = c.int(1)?;
        ensure!(
            (-1..=own.width.into()).contains(&prefix),
            INVALID_PARAMETER_VALUE,
            "invalid mask length: {prefix}"
        );
        let changed = Network {
            prefix: prefix.try_into().unwrap_or(own.width),
            ..own
        };
        Ok(if c.ret() == Type::Cidr {
            changed.masked()
        } else {
            changed
        }
        .into())
    });
    r.scalar("inet_same_family(inet, inet) bool", |c| {
        Ok(pair(c).is_ok().into())
    });
    r.scalar("inet_merge(inet, inet) cidr", |c| {
        let (a, b) = pair(c)?;
        let shared = (a.address ^ b.address).leading_zeros() as u8 - (128 - a.width);
        Ok(Network {
            prefix: shared.min(a.prefix).min(b.prefix),
            ..a
        }
        .masked()
        .into())
    });
    r.scalar("~(inet) inet", |c| {
        arg(c, 0).map(|own| {
            Network {
                address: own.address ^ all_bits(own),
                ..own
            }
            .into()
        })
    });
    r.scalar("& |(inet, inet) inet", |c| {
        let (a, b) = pair(c)?;
        let address = if c.function.name == "&" {
            a.address & b.address
        } else {
            a.address | b.address
        };
        Ok(Network {
            address,
            prefix: a.prefix.max(b.prefix),
            ..a
        }
        .into())
    });
    r.scalar("+ -(inet, int8) inet", |c| advance(c, 0, 1));
    r.scalar("+(int8, inet) inet", |c| advance(c, 1, 0));
    r.scalar("abbrev(cidr) text", |c| Ok(abbreviated(arg(c, 0)?).into()));
    r.scalar("-(inet, inet) int8", |c| {
        let (a, b) = pair(c)?;
        in_range(
            a.address
                .checked_signed_diff(b.address)
                .and_then(|difference| difference.try_into().ok())
                .map(Datum::Int),
        )
    });
}

fn advance(c: &Call, address: usize, step: usize) -> Result<Datum> {
    let own = arg(c, address)?;
    let step = i128::from(c.int(step)?);
    let address = own
        .address
        .checked_add_signed(if c.function.name == "+" { step } else { -step });
    in_range(
        address
            .filter(|address| *address <= all_bits(own))
            .map(|address| Network { address, ..own }.into()),
    )
}

/// Leaves out the parts of a network's address that are after its prefix.
fn abbreviated(network: Network) -> String {
    let host = network.host();
    let prefix = usize::from(network.prefix);
    let kept = if network.width == 32 {
        Vec::from_iter(host.split('.').take(prefix.div_ceil(8).max(1))).join(".")
    } else {
        let groups = host
            .strip_suffix("::")
            .filter(|groups| prefix > 16 && groups.split(':').count() == prefix.div_ceil(16));
        groups.unwrap_or(&host).to_owned()
    };
    format!("{kept}/{prefix}")
}

fn arg(c: &Call, index: usize) -> Result<Network> {
    Network::of(&c.args[index])
}

fn pair(c: &Call) -> Result<(Network, Network)> {
    let a = arg(c, 0)?;
    let b = arg(c, 1)?;
    ensure!(
        a.width == b.width,
        INVALID_PARAMETER_VALUE,
        "cannot combine addresses from different families"
    );
    Ok((a, b))
}

fn all_bits(network: Network) -> u128 {
    Network {
        prefix: 0,
        ..network
    }
    .host_mask()
}

fn in_range(result: Option<Datum>) -> Result<Datum> {
    result.ok_or_else(|| error!(NUMERIC_VALUE_OUT_OF_RANGE, "result is out of range"))
}
