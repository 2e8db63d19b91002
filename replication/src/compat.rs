//! Conversions from the released types.

use crate::api::providers::Source;
use crate::{PeerSource, socket_path};

impl PeerSource {
    /// The released enum has no variant for a URL, which programs pass as an address.
    pub(crate) fn source(&self) -> Source<'_> {
        match self {
            PeerSource::Address(url) if url.contains("://") && socket_path(url).is_none() => {
                Source::Url(url)
            }
            PeerSource::Address(address) => Source::Address(address),
            PeerSource::File(path) => Source::File(path),
            PeerSource::Dns(name) => Source::Dns(name),
        }
    }
}
