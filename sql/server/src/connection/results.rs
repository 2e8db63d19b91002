//! Sends a statement's rows, and runs the COPY subprotocol.

use super::Connection;
use crate::copy::{Decoder, Direction, Encoder, Layout};
use crate::transcode;
use crate::wire::{Body, encode_row, environment, violation};
use bytes::BufMut;
use pgwire::messages::copy::{
    CopyDone, CopyInResponse, CopyOutResponse, MESSAGE_TYPE_BYTE_COPY_DATA,
};
use pgwire::messages::data::{
    MESSAGE_TYPE_BYTE_DATA_ROW, MESSAGE_TYPE_BYTE_ROW_DESCRITION, NoData,
};
use sql_executor::{CopyIn, CopyOptions, Outcome, Rows};
use sql_planner::OutputColumn;
use sql_types::{Charset, Error, Result, row_size, sqlstate};

/// COPY inserts a batch when it reaches either size. Larger batches of decoded rows do not fit in
/// the CPU's cache.
const COPY_BATCH_ROWS: usize = 256;
const COPY_BATCH_BYTES: usize = 2 << 20;

/// Whether values are binary: no flag for all text, one for all values, or one for each.
#[derive(Clone, Default)]
pub(super) struct Formats(Vec<bool>);

impl Formats {
    pub(super) fn parse(body: &mut Body<'_>, values: Option<usize>) -> Result<Formats> {
        let flags = body.list(|body| match body.u16()? {
            code @ (0 | 1) => Ok(code == 1),
            code => Err(Error::new(
                sqlstate::INVALID_PARAMETER_VALUE,
                format!("unsupported format code: {code}"),
            )),
        })?;
        match values.filter(|values| flags.len() > 1 && flags.len() != *values) {
            Some(values) => Err(violation(format!(
                "bind message has {} formats for {values} values",
                flags.len()
            ))),
            None => Ok(Formats(flags)),
        }
    }

    pub(super) fn is_binary(&self, index: usize) -> bool {
        self.0.get(index).or(self.0.first()) == Some(&true)
    }
}

/// The command tag of a statement that returned rows.
pub(crate) fn row_tag(command: &str, rows: usize) -> String {
    if matches!(command, "SHOW" | "EXPLAIN" | "CALL") {
        command.to_owned()
    } else {
        [command, " ", &rows.to_string()].concat()
    }
}

impl Connection {
    /// Returns the command tag, or `None` for an empty statement.
    pub(super) async fn send_outcome(
        &mut self,
        outcome: Outcome,
        formats: &Formats,
    ) -> Result<Option<String>> {
        Ok(Some(match outcome {
            Outcome::Empty => return Ok(None),
            Outcome::Done(tag) => tag.to_string(),
            Outcome::Rows {
                columns,
                rows,
                command,
            } => row_tag(command, self.send_rows(rows, &columns, formats).await?),
            Outcome::CopyIn { target, options } => Box::pin(self.copy_in(target, &options)).await?,
            Outcome::CopyOut {
                columns,
                rows,
                options,
            } => Box::pin(self.copy_out(rows, &columns, &options)).await?,
            Outcome::Deallocate(name, tag) => {
                match name {
                    Some(name) => self
                        .statement(&name)
                        .map(|_| drop(self.statements.remove(&name)))?,
                    None => self.statements.clear(),
                }
                tag.to_string()
            }
        }))
    }

    pub(super) fn describe_rows(
        &mut self,
        columns: Option<&[OutputColumn]>,
        formats: &Formats,
    ) -> Result<()> {
        let Some(columns) = columns else {
            return self.wire.send(&NoData::new());
        };
        self.wire
            .send_with(MESSAGE_TYPE_BYTE_ROW_DESCRITION, |body| {
                body.put_u16(columns.len() as u16);
                for (index, column) in columns.iter().enumerate() {
                    let (table, number) = column.origin.unwrap_or_default();
                    body.extend_from_slice(column.name.as_bytes());
                    body.put_u8(0);
                    body.put_u32(table);
                    body.put_i16(number);
                    body.put_u32(column.ty.oid());
                    body.put_i16(column.ty.size());
                    body.put_i32(column.typmod);
                    body.put_i16(formats.is_binary(index).into());
                }
            })
    }

    pub(super) async fn send_rows(
        &mut self,
        mut rows: Rows,
        columns: &[OutputColumn],
        formats: &Formats,
    ) -> Result<usize> {
        let env = environment(&self.client.session, columns.iter().map(|column| column.ty));
        let mut count = 0;
        let mut body = Vec::with_capacity(256);
        while let Some(batch) = rows.next_batch().await? {
            count += batch.len();
            for row in batch {
                body.clear();
                let layout = columns
                    .iter()
                    .enumerate()
                    .map(|(index, column)| (column.ty, formats.is_binary(index)));
                encode_row(&row, layout.clone(), &*env, &mut body);
                if let Some(charset) = self.wire.charset {
                    body = transcode::row(charset, &body, layout)?;
                }
                self.wire.send_raw(MESSAGE_TYPE_BYTE_DATA_ROW, &body)?;
                self.wire.flush_if_full().await?;
            }
        }
        Ok(count)
    }

    /// The encoding of the data of `COPY`, unless it is UTF-8.
    fn copy_charset(&self, options: &CopyOptions, layout: &Layout) -> Result<Option<Charset>> {
        let mut charset = self.wire.charset;
        if let Some((_, name)) = options.iter().find(|(option, _)| option == "encoding") {
            let invalid = || {
                Error::new(
                    sqlstate::INVALID_PARAMETER_VALUE,
                    "argument to option \"encoding\" must be a valid encoding name",
                )
            };
            charset = Some(Charset::named(&name.concat()).ok_or_else(invalid)?)
                .filter(|own| own.needs_conversion());
        }
        if charset.is_some() && layout.is_binary() {
            return Err(Error::unsupported(
                "a binary format of COPY in an encoding other than UTF8",
            ));
        }
        Ok(charset)
    }

    async fn copy_in(&mut self, mut target: CopyIn, options: &CopyOptions) -> Result<String> {
        let layout = Layout::new(target.columns(), options, Direction::From)?;
        let charset = self.copy_charset(options, &layout)?;
        let mut undecoded = Vec::new();
        self.wire.send(&layout.response(CopyInResponse::new))?;
        self.wire.flush().await?;
        let mut decoder = Decoder::new(target.table(), layout, self.client.session.environment());
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut is_done = false;
        while !is_done {
            let (kind, message) = self.receive().await?;
            let (data, _budget) = message?;
            match (kind, data) {
                (b'd', data) if let Some(charset) = charset => {
                    undecoded.extend_from_slice(&data);
                    decoder.push(transcode::copy_data(charset, &mut undecoded)?.as_bytes())?
                }
                (b'd', data) => decoder.push(&data)?,
                // What is left is not a whole character.
                (b'c', _) if let Some(Err(error)) = charset.map(|own| own.decode(&undecoded)) => {
                    return Err(error);
                }
                (b'c', _) => is_done = true,
                (b'f', cause) => {
                    return Err(Error::new(
                        sqlstate::QUERY_CANCELED,
                        format!("COPY from stdin failed: {}", Body(&cause).text()?),
                    ));
                }
                (b'H' | b'S', _) => continue,
                (kind, _) => {
                    return Err(violation(format!(
                        "unexpected message type 0x{kind:02X} during COPY from stdin"
                    )));
                }
            }
            while let Some(row) = decoder.next_row(is_done)? {
                bytes += row_size(&row);
                batch.push(row);
                if batch.len() >= COPY_BATCH_ROWS || bytes >= COPY_BATCH_BYTES {
                    self.client
                        .session
                        .copy_rows(&mut target, std::mem::take(&mut batch))
                        .await?;
                    bytes = 0;
                }
            }
        }
        self.client.session.copy_rows(&mut target, batch).await?;
        Ok(self.client.session.finish_copy(target).await?.to_string())
    }

    async fn copy_out(
        &mut self,
        mut rows: Rows,
        columns: &[OutputColumn],
        options: &CopyOptions,
    ) -> Result<String> {
        let layout = Layout::new(columns, options, Direction::To)?;
        let charset = self.copy_charset(options, &layout)?;
        let env = self.client.session.environment();
        let mut count = 0;
        let mut data = Vec::new();
        let mut encoder = Encoder::start(&layout, env.memory(), &mut data)?;
        self.wire.send(&layout.response(CopyOutResponse::new))?;
        // Clients expect a message per line, but the binary header in the same message as the first
        // row.
        if !layout.is_binary() {
            self.send_copy_data(&mut data, charset).await?;
        }
        while let Some(batch) = rows.next_batch().await? {
            count += batch.len();
            for row in batch {
                encoder.write(&row, &*env, &mut data)?;
                self.send_copy_data(&mut data, charset).await?;
            }
        }
        encoder.finish(&mut data)?;
        self.send_copy_data(&mut data, charset).await?;
        self.wire.send(&CopyDone::new())?;
        Ok(row_tag("COPY", count))
    }

    async fn send_copy_data(&mut self, data: &mut Vec<u8>, charset: Option<Charset>) -> Result<()> {
        if let Some(charset) = charset {
            *data = charset.encode(sql_types::utf8(data)?)?;
        }
        if !data.is_empty() {
            self.wire.send_raw(MESSAGE_TYPE_BYTE_COPY_DATA, data)?;
            data.clear();
        }
        self.wire.flush_if_full().await
    }
}
