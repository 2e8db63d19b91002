//! `inet` and `cidr`. A value is stored as bytes that sort as it does: its width, its network, the
//! length of its prefix and its address.

use std::net::{Ipv4Addr, Ipv6Addr};

use crate::error::{ensure, error};
use crate::text::invalid_input;
use crate::{Datum, Result, Type};

#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Network {
    /// 32 or 128.
    pub(crate) width: u8,
    pub(crate) prefix: u8,
    pub(crate) address: u128,
}

impl Network {
    pub(crate) fn of(value: &Datum) -> Result<Self> {
        match value {
            Datum::Bytea(bytes)
                if let [width @ (32 | 128), rest @ ..] = &bytes[..]
                    && let Some([prefix, address @ ..]) = rest.get(usize::from(width / 8)..)
                    && prefix <= width =>
            {
                Ok(Self::from_octets(address, *prefix))
            }
            _ => Err(error!(DATA_CORRUPTED, "a network address is malformed")),
        }
    }

    pub(crate) fn from_octets(octets: &[u8], prefix: u8) -> Self {
        Self {
            width: if octets.len() == 4 { 32 } else { 128 },
            prefix,
            address: octets
                .iter()
                .fold(0, |sum, byte| sum << 8 | u128::from(*byte)),
        }
    }

    pub(crate) fn octets(self) -> Vec<u8> {
        self.address.to_be_bytes()[16 - usize::from(self.width / 8)..].to_vec()
    }

    pub(crate) fn host_mask(self) -> u128 {
        u128::MAX
            .checked_shr(u32::from(128 - self.width + self.prefix))
            .unwrap_or(0)
    }

    /// Without the bits of the host.
    pub(crate) fn masked(self) -> Self {
        Self {
            address: self.address & !self.host_mask(),
            ..self
        }
    }

    pub(crate) fn contains(self, other: Self) -> bool {
        self.prefix <= other.prefix
            && Self {
                prefix: self.prefix,
                ..other
            }
            .masked()
                == self.masked()
    }

    pub(crate) fn parse(text: &str, ty: Type) -> Result<Self> {
        let network = Self::read(text, ty == Type::Cidr).ok_or_else(|| invalid_input(ty, text))?;
        ensure!(
            ty == Type::Inet || network == network.masked(),
            INVALID_TEXT_REPRESENTATION,
            "invalid cidr value: \"{text}\""
        );
        Ok(network)
    }

    fn read(text: &str, is_cidr: bool) -> Option<Self> {
        let number = |digits: &str| {
            digits
                .parse::<u8>()
                .ok()
                .filter(|_| !digits.starts_with('+'))
        };
        let (host, prefix) = match text.split_once('/') {
            Some((host, prefix)) => (host, Some(number(prefix)?)),
            None => (text, None),
        };
        if let Ok(address) = host.parse::<Ipv6Addr>() {
            return Some(Self::from_octets(&address.octets(), prefix.unwrap_or(128)))
                .filter(|network| network.prefix <= 128);
        }
        let mut octets = host
            .split('.')
            .map(number)
            .collect::<Option<Vec<_>>>()
            .filter(|octets| octets.len() <= 4)?;
        let given = 8 * octets.len() as u8;
        // Without a prefix, an abbreviated `cidr` has at least that of its address class.
        let class = match octets[0] {
            240.. => 32,
            224.. => 8,
            192.. => 24,
            128.. => 16,
            _ => 8,
        };
        let prefix = prefix.unwrap_or(if is_cidr { given.max(class) } else { 32 });
        octets.resize(4, 0);
        (prefix <= 32 && (is_cidr || prefix / 8 <= given / 8))
            .then(|| Self::from_octets(&octets, prefix))
    }

    pub(crate) fn host(self) -> String {
        match (self.width, self.address) {
            (32, address) => Ipv4Addr::from_bits(address as u32).to_string(),
            (_, compatible @ 0x1_0000..=0xffff_ffff) => {
                format!("::{}", Ipv4Addr::from_bits(compatible as u32))
            }
            (_, address) => Ipv6Addr::from_bits(address).to_string(),
        }
    }

    pub(crate) fn format(self, ty: Type) -> String {
        if ty == Type::Inet && self.prefix == self.width {
            self.host()
        } else {
            format!("{}/{}", self.host(), self.prefix)
        }
    }
}

impl From<Network> for Datum {
    fn from(network: Network) -> Self {
        Datum::Bytea(
            [
                vec![network.width],
                network.masked().octets(),
                vec![network.prefix],
                network.octets(),
            ]
            .concat()
            .into(),
        )
    }
}
