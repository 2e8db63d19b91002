//! Message framing. `pgwire` encodes the replies. Requests are read here, because its decoders
//! replace invalid UTF-8 silently and panic on a truncated message.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use pgwire::messages::Message;
use pgwire::messages::response::{ErrorResponse, NoticeResponse};
use sql_executor::Session;
use sql_types::{Charset, Datum, DefaultEnv, Env, Error, Result, Type, sqlstate, utf8};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// As in PostgreSQL. A message must also fit the statement's memory.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// Output is sent early beyond this size.
const FLUSH_BYTES: usize = 64 * 1024;
const READ_BYTES: usize = 8 * 1024;
/// Larger buffers are freed after use.
const RETAINED_BYTES_MAX: usize = 1 << 20;
/// Clients expect most errors and notices to stay below 30,000 bytes.
const ERROR_FIELD_BYTES_MAX: usize = 4096;
const FATAL_ERROR_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) trait Transport: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Transport for T {}

pub(crate) fn violation(message: impl Into<String>) -> Error {
    Error::new(sqlstate::PROTOCOL_VIOLATION, message.into())
}

pub(crate) fn disconnected<T>(_cause: T) -> Error {
    Error::new(sqlstate::CONNECTION_FAILURE, "connection to client lost")
}

/// A client's socket with its buffers.
pub(crate) struct Wire {
    stream: Box<dyn Transport>,
    input: BytesMut,
    output: BytesMut,
    /// The client's encoding, unless it is UTF-8.
    pub(crate) charset: Option<Charset>,
}

impl Wire {
    pub(crate) fn new(stream: impl Transport + 'static) -> Wire {
        Wire {
            stream: Box::new(stream),
            input: BytesMut::new(),
            output: BytesMut::new(),
            charset: None,
        }
    }

    /// Takes the socket for a TLS handshake. Plaintext that was sent ahead must not pass as
    /// encrypted.
    pub(crate) fn take_stream(&mut self) -> Result<Box<dyn Transport>> {
        if !self.input.is_empty() {
            return Err(violation("received unencrypted data after SSL request"));
        }
        Ok(std::mem::replace(
            &mut self.stream,
            Box::new(tokio::io::empty()),
        ))
    }

    /// Returns a message's type and body. Cancel safe.
    pub(crate) async fn receive(&mut self, bytes_max: usize) -> Result<(u8, Bytes)> {
        let frame = self.frame(1, bytes_max).await?;
        Ok((frame[0], frame.slice(5..)))
    }

    /// Like [`Wire::receive`], for a message that has arrived whole and is shorter than
    /// `bytes_max`.
    pub(crate) fn take_buffered(&mut self, bytes_max: usize) -> Option<(u8, Bytes)> {
        let len = self.input.get(1..5)?.get_u32() as usize;
        let kind = (4..bytes_max.min(self.input.len()))
            .contains(&len)
            .then(|| self.input[0])?;
        self.input.advance(5);
        Some((kind, self.input.split_to(len - 4).freeze()))
    }

    /// The input that has arrived and has not been taken.
    pub(crate) fn buffered(&self) -> &[u8] {
        &self.input
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.output.len()
    }

    /// Withdraws the output after its first `unsent_bytes`, and puts `messages` in the place of all
    /// input but the last `unread_bytes`. Nothing may have been read or sent since those counts.
    pub(crate) fn rewind(&mut self, unsent_bytes: usize, messages: &[u8], unread_bytes: usize) {
        self.output.truncate(unsent_bytes);
        let unread = &self.input[self.input.len() - unread_bytes..];
        self.input = [messages, unread].concat()[..].into();
    }

    /// Whether [`Wire::peek`] would return without waiting.
    pub(crate) fn has_input(&self) -> bool {
        self.input.len() >= 5
    }

    /// The type and length of the next message. Cancel safe.
    pub(crate) async fn peek(&mut self) -> Result<(u8, usize)> {
        while self.input.len() < 5 {
            self.read().await?;
        }
        Ok((self.input[0], (&self.input[1..]).get_u32() as usize))
    }

    /// Drops the next message without holding it in memory.
    pub(crate) async fn skip(&mut self) -> Result<()> {
        let mut rest = 1 + self.peek().await?.1;
        while rest > self.input.len() {
            rest -= self.input.len();
            self.input.clear();
            self.read().await?;
        }
        self.input.advance(rest);
        Ok(())
    }

    async fn read(&mut self) -> Result<()> {
        self.input.reserve(READ_BYTES);
        if self
            .stream
            .read_buf(&mut self.input)
            .await
            .map_err(disconnected)?
            == 0
        {
            Err(disconnected(()))
        } else {
            Ok(())
        }
    }

    /// Returns the body of a startup packet, which has no type.
    pub(crate) async fn receive_untyped(&mut self, bytes_max: usize) -> Result<Bytes> {
        Ok(self.frame(0, bytes_max).await?.slice(4..))
    }

    async fn frame(&mut self, offset: usize, bytes_max: usize) -> Result<Bytes> {
        loop {
            if let Some(len) = self
                .input
                .get(offset..offset + 4)
                .map(|mut len| len.get_u32() as usize)
            {
                if !(4..=bytes_max).contains(&len) {
                    return Err(violation(format!(
                        "invalid message length {len}; the maximum is {bytes_max}"
                    )));
                }
                if self.input.len() >= offset + len {
                    let frame = self.input.split_to(offset + len).freeze();
                    if len > RETAINED_BYTES_MAX {
                        self.input = self.input[..].into();
                    }
                    return Ok(frame);
                }
            }
            self.read().await?;
        }
    }

    pub(crate) fn send(&mut self, message: &impl Message) -> Result<()> {
        let start = self.output.len();
        message.encode(&mut self.output).map_err(|error| {
            self.output.truncate(start);
            Error::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, error.to_string())
        })?;
        self.transcode_from(start)
    }

    /// Sends a short message whose body `encode` writes in place, which saves building it first.
    pub(crate) fn send_with(&mut self, kind: u8, encode: impl FnOnce(&mut BytesMut)) -> Result<()> {
        let start = self.output.len();
        self.output.extend_from_slice(&[kind, 0, 0, 0, 0]);
        encode(&mut self.output);
        let len = (self.output.len() - start - 1) as u32;
        self.output[start + 1..start + 5].copy_from_slice(&len.to_be_bytes());
        self.transcode_from(start)
    }

    /// Converts the last message, which begins at `start`, to the client's encoding.
    fn transcode_from(&mut self, start: usize) -> Result<()> {
        let Some(charset) = self.charset else {
            return Ok(());
        };
        let kind = self.output[start];
        if let Some(body) = crate::transcode::reply(charset, kind, &self.output[start + 5..])? {
            self.output.truncate(start);
            self.send_raw(kind, &body)?;
        }
        Ok(())
    }

    /// Sends a body that is already encoded, which saves an allocation per row.
    pub(crate) fn send_raw(&mut self, kind: u8, body: &[u8]) -> Result<()> {
        let len = i32::try_from(body.len() + 4)
            .map_err(|_| Error::new(sqlstate::PROGRAM_LIMIT_EXCEEDED, "the row exceeds 2 GiB"))?;
        self.output.put_u8(kind);
        self.output.put_i32(len);
        self.output.extend_from_slice(body);
        Ok(())
    }

    /// Sends an error or notice.
    pub(crate) fn report(&mut self, severity: &str, error: &Error) -> Result<()> {
        let position = error.position.map(|position| position.to_string());
        let required = [severity, severity, error.code, &error.message].map(Some);
        let optional = [
            &error.detail,
            &error.hint,
            &position,
            &error.context,
            &error.schema,
            &error.table,
            &error.column,
            &error.constraint,
        ];
        let fields = b"SVCMDHPWstcn"
            .iter()
            .zip(required.into_iter().chain(optional.map(Option::as_deref)))
            .chain([(&b'R', error.routine.as_deref())]);
        let shorten =
            |text: &str| text[..text.floor_char_boundary(ERROR_FIELD_BYTES_MAX)].replace('\0', " ");
        let fields = fields
            .filter_map(|(kind, text)| Some((*kind, shorten(text?))))
            .collect();
        if matches!(severity, "ERROR" | "FATAL") {
            self.send(&ErrorResponse::new(fields))
        } else {
            self.send(&NoticeResponse::new(fields))
        }
    }

    pub(crate) async fn close_with(mut self, error: &Error) {
        _ = self.report("FATAL", error);
        _ = tokio::time::timeout(FATAL_ERROR_TIMEOUT, self.flush()).await;
    }

    pub(crate) async fn flush_if_full(&mut self) -> Result<()> {
        if self.output.len() >= FLUSH_BYTES {
            self.flush().await
        } else {
            Ok(())
        }
    }

    pub(crate) async fn flush(&mut self) -> Result<()> {
        let is_large = self.output.len() > RETAINED_BYTES_MAX;
        // A vectored write would pass through the file layer of the kernel.
        while !self.output.is_empty() {
            let written = self
                .stream
                .write(&self.output)
                .await
                .ok()
                .filter(|written| *written > 0);
            self.output
                .advance(written.ok_or_else(|| disconnected(()))?);
        }
        if is_large {
            self.output = BytesMut::new();
        }
        self.stream.flush().await.map_err(disconnected)
    }
}

/// The unread part of a message.
pub(crate) struct Body<'a>(pub(crate) &'a [u8]);

impl<'a> Body<'a> {
    pub(crate) fn bytes(&mut self, len: usize) -> Result<&'a [u8]> {
        self.0
            .split_off(..len)
            .ok_or_else(|| violation("insufficient data left in message"))
    }

    pub(crate) fn u16(&mut self) -> Result<u16> {
        Ok(self.bytes(2)?.get_u16())
    }

    pub(crate) fn i32(&mut self) -> Result<i32> {
        Ok(self.bytes(4)?.get_i32())
    }

    pub(crate) fn text(&mut self) -> Result<&'a str> {
        let len = self
            .0
            .iter()
            .position(|byte| *byte == 0)
            .ok_or_else(|| violation("invalid string in message"))?;
        utf8(&self.bytes(len + 1)?[..len])
    }

    /// A length-prefixed value, or NULL.
    pub(crate) fn value(&mut self) -> Result<Option<&'a [u8]>> {
        let len = self.i32()?;
        (len != -1).then(|| self.bytes(len as usize)).transpose()
    }

    pub(crate) fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        (0..self.u16()?).map(|_| item(self)).collect()
    }

    pub(crate) fn finish(self) -> Result<()> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(violation("invalid message format"))
        }
    }
}

/// The session's environment, which takes time to make, unless the text of these types depends on
/// no setting.
pub(crate) fn environment(
    session: &Session,
    mut types: impl Iterator<Item = Type>,
) -> Arc<dyn Env> {
    use Type::{Bool, Bpchar, Int2, Int4, Int8, Numeric, Text, Uuid, Varchar};
    let is_fixed = |ty| {
        matches!(
            ty,
            Bool | Int2 | Int4 | Int8 | Numeric | Text | Varchar | Bpchar | Uuid
        )
    };
    if types.all(is_fixed) {
        Arc::new(DefaultEnv)
    } else {
        session.environment()
    }
}

pub(crate) fn decode_value(
    value: Option<&[u8]>,
    ty: Type,
    is_binary: bool,
    env: &dyn Env,
) -> Result<Datum> {
    match value {
        None => Ok(Datum::Null),
        Some(bytes) if is_binary && ty.contains(&|part| part == Type::Citext) => env
            .default_letters()
            .apply_to(&Datum::from_binary(bytes, ty)?),
        Some(bytes) if is_binary => Datum::from_binary(bytes, ty),
        Some(bytes) => Datum::from_text(utf8(bytes)?, ty, env),
    }
}

/// Appends a row as in `DataRow` and binary COPY. `columns` gives each type, and whether to use its
/// binary format.
pub(crate) fn encode_row(
    row: &[Datum],
    columns: impl ExactSizeIterator<Item = (Type, bool)>,
    env: &dyn Env,
    out: &mut Vec<u8>,
) {
    let mut text = String::new();
    out.put_u16(columns.len() as u16);
    for (value, (ty, is_binary)) in row.iter().zip(columns) {
        out.put_i32(-1);
        let start = out.len();
        if value.is_null() {
            continue;
        } else if is_binary {
            value.write_binary(ty, out);
        } else {
            text.clear();
            value.write_text(ty, env, &mut text);
            out.extend_from_slice(text.as_bytes());
        }
        let len = (out.len() - start) as u32;
        out[start - 4..start].copy_from_slice(&len.to_be_bytes());
    }
}
