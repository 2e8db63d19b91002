//! Mutual TLS. It carries a byte stream, so the transport's frames go inside it.

use super::{Stack, transport};
use crate::peer::PeerError;
use crate::platform::Socket;
use crate::{PeerTls, socket_path};
use rustls::pki_types::ServerName;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The certificate of the other side must match the host of `address`.
pub(in crate::peer) async fn connect(
    tls: &dyn PeerTls,
    socket: Box<dyn Socket>,
    address: &str,
) -> Result<Stack, PeerError> {
    let host = address
        .rsplit_once(':')
        .map_or(address, |(host, _)| host)
        .trim_matches(['[', ']']);
    let host = socket_path(address).map_or(host, |_| "localhost");
    let name =
        ServerName::try_from(host.to_owned()).map_err(|error| PeerError::Tls(error.to_string()))?;
    let stream = TlsConnector::from(tls.client())
        .connect(name, socket)
        .await?;
    Ok(transport::over(Box::new(stream)))
}

pub(in crate::peer) async fn accept(
    tls: &dyn PeerTls,
    socket: Box<dyn Socket>,
) -> Result<Stack, PeerError> {
    let stream = TlsAcceptor::from(tls.server()).accept(socket).await?;
    if stream.get_ref().1.peer_certificates().is_none() {
        return Err(PeerError::Tls("the peer sent no certificate".into()));
    }
    Ok(transport::over(Box::new(stream)))
}
