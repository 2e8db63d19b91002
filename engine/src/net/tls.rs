//! The TLS record layer between a client socket and its connection.
//!
//! Input is decrypted before parsing and output is encrypted just before sending.

use client::certificate::explain;
pub use config::tls::{ClientCertificates, TlsSettings, common_name};
use rustls::ServerConnection;
use std::cell::Cell;
use std::io::{self, Read, Write};

/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;

/// The server side of a TLS connection.
pub(crate) struct Session {
    tls: ServerConnection,
    /// The client certificate's username has yet to be taken.
    names_user: bool,
    /// No data has arrived yet, and the client may use plaintext.
    may_be_plain: bool,
}

/// The state of a session after processing input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opened {
    /// The session continues.
    Open,
    /// The peer sent close_notify.
    Ended,
    /// A TLS error occurred: send the pending alert and close.
    Broken,
}

impl Session {
    /// Starts a session; `None` without a certificate. With `may_be_plain`, the first byte decides
    /// whether TLS is used.
    pub(crate) fn accept(settings: &TlsSettings, may_be_plain: bool) -> Option<Session> {
        let mut tls = ServerConnection::new(settings.config()?.clone()).ok()?;
        // The connection's output buffer limits apply instead.
        tls.set_buffer_limit(None);
        Some(Session {
            tls,
            names_user: settings.logs_in_by_certificate(),
            may_be_plain,
        })
    }

    /// Whether the first bytes are plaintext. Call before [`Session::open`].
    pub(crate) fn is_plain(&mut self, received: &[u8]) -> bool {
        std::mem::take(&mut self.may_be_plain) && received.first() != Some(&HANDSHAKE)
    }

    /// Decrypts input and appends it to `plain`.
    pub(crate) fn open(&mut self, mut encrypted: &[u8], plain: &mut Vec<u8>) -> Opened {
        while !encrypted.is_empty() {
            // This only fails if rustls's buffers are full, and they are drained below.
            if self.tls.read_tls(&mut encrypted).is_err() {
                return Opened::Broken;
            }
            let Ok(state) = self.tls.process_new_packets() else {
                return Opened::Broken;
            };
            let from = plain.len();
            let more = state.plaintext_bytes_to_read();
            plain.resize(from + more, 0);
            if self.tls.reader().read_exact(&mut plain[from..]).is_err() {
                return Opened::Broken;
            }
            if state.peer_has_closed() {
                return Opened::Ended;
            }
        }
        Opened::Open
    }

    /// Logs why the session is [`Opened::Broken`], at most once per second on each core.
    #[cold]
    pub(crate) fn log_failure(&mut self, peer: Option<impl std::fmt::Display>, now_ns: u64) {
        thread_local!(static LAST_SECOND: Cell<Option<u64>> = const { Cell::new(None) });
        let second = now_ns / 1_000_000_000;
        // A failed session keeps returning its error.
        if let Err(error) = self.tls.process_new_packets()
            && LAST_SECOND.replace(Some(second)) != Some(second)
        {
            let cause = match error {
                rustls::Error::InvalidMessage(_) => "the client does not speak TLS".to_owned(),
                _ => explain(&error),
            };
            tracing::warn!(
                peer = peer.map(tracing::field::display),
                "TLS connection failed: {cause}"
            );
        }
    }

    /// Returns the client certificate's common name once, if it is used for authentication.
    pub(crate) fn take_user_name(&mut self) -> Option<String> {
        if !self.names_user || self.tls.is_handshaking() {
            return None;
        }
        self.names_user = false;
        common_name(self.tls.peer_certificates()?.first()?)
    }

    /// Whether handshake messages or alerts are waiting to be sent.
    pub(crate) fn wants_write(&self) -> bool {
        self.tls.wants_write()
    }

    /// Appends pending records and the encryption of `plain` to `encrypted`.
    pub(crate) fn seal(&mut self, plain: &[u8], encrypted: &mut Vec<u8>) {
        self.tls
            .writer()
            .write_all(plain)
            .expect("the buffer is unlimited");
        self.write_records(encrypted);
    }

    /// Appends close_notify, unless the peer may not be using TLS.
    pub(crate) fn close(&mut self, encrypted: &mut Vec<u8>) {
        if self.may_be_plain {
            return;
        }
        self.tls.send_close_notify();
        self.write_records(encrypted);
    }

    fn write_records(&mut self, encrypted: &mut Vec<u8>) {
        while self.tls.wants_write() {
            let written: io::Result<usize> = self.tls.write_tls(encrypted);
            written.expect("writing to a Vec cannot fail");
        }
    }
}
