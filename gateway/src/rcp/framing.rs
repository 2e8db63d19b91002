//! RCP messages: splits input into requests, and formats responses.

use crate::machines::{self, MachineOperation, Params, bad_request};
use crate::pool::PoolError;
use client::rcp::{FrameError, PAYLOAD_BYTES_MAX};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};
use wire::{Code, ServerError};

/// Requests sent to the engine together, so that they share an fsync. The largest replies to this
/// many fit the pool's limit.
pub(super) const PIPELINE_MAX: usize = 32;
const ID_BYTES_MAX: usize = 1024;

/// The JSON text of a result.
pub(super) type Outcome = Result<String, PoolError>;
/// A request's ID, if it could be read, and its operation.
pub(super) type Request = (Option<String>, Result<MachineOperation, PoolError>);

/// Accepts binary frames and JSON lines.
#[derive(Default)]
pub(super) struct Decoder {
    buffer: Vec<u8>,
    consumed: usize,
    /// How much of an incomplete line has been searched for its end.
    searched: usize,
    has_read_lines: bool,
}

impl Decoder {
    /// The unconsumed input, to append to.
    pub(super) fn buffer(&mut self) -> &mut Vec<u8> {
        self.buffer.drain(..std::mem::take(&mut self.consumed));
        &mut self.buffer
    }

    pub(super) fn has_read_lines(&self) -> bool {
        self.has_read_lines
    }

    /// The next requests, up to the first that is not a plain command. An invalid frame is reported
    /// after those that precede it.
    pub(super) fn next_group(&mut self) -> Result<Vec<Request>, PoolError> {
        let mut group: Vec<Request> = Vec::new();
        while group.len() < PIPELINE_MAX
            && group.last().is_none_or(|(_, last)| {
                last.as_ref()
                    .is_ok_and(|last| machines::is_command(&last.op))
            })
        {
            match self.next_payload() {
                Ok(Some(payload)) => group.push(parse(payload)),
                Err(error) if group.is_empty() => return Err(frame_error(&error)),
                Ok(None) | Err(_) => break,
            }
        }
        Ok(group)
    }

    fn next_payload(&mut self) -> Result<Option<&[u8]>, FrameError> {
        let input = self.buffer[self.consumed..].trim_ascii_start();
        self.consumed = self.buffer.len() - input.len();
        let message = if input.starts_with(b"{") {
            self.has_read_lines = true;
            self.searched += input[self.searched..]
                .iter()
                .take_while(|byte| **byte != b'\n')
                .count();
            if self.searched > PAYLOAD_BYTES_MAX {
                return Err(FrameError::TooLarge);
            }
            input.get(..=self.searched).map(|line| (line, line.len()))
        } else {
            client::rcp::decode(input)?
        };
        let Some((payload, length)) = message else {
            return Ok(None);
        };
        self.consumed += length;
        self.searched = 0;
        Ok(Some(payload))
    }
}

pub(super) fn frame_error(error: &FrameError) -> PoolError {
    match error {
        FrameError::Version(_) => PoolError::Refused(format!("UNSUPPORTED_PROTOCOL {error}")),
        _ => bad_request(error),
    }
}

fn parse(payload: &[u8]) -> Request {
    #[derive(Deserialize)]
    #[serde(expecting = "a request object")]
    struct Envelope<Op, P> {
        id: String,
        op: Op,
        params: Option<P>,
    }
    let (id, operation) = match serde_json::from_slice::<Envelope<String, Params>>(payload) {
        Ok(Envelope { id, op, params }) => (
            Some(id),
            Ok(MachineOperation {
                op,
                params: params.unwrap_or_default(),
            }),
        ),
        Err(error) => {
            let id = serde_json::from_slice::<Envelope<Option<&RawValue>, &RawValue>>(payload)
                .ok()
                .map(|envelope| envelope.id);
            (id, Err(bad_request(format!("invalid request: {error}"))))
        }
    };
    if id.as_ref().is_some_and(|id| id.len() > ID_BYTES_MAX) {
        return (
            None,
            Err(bad_request(format!(
                "the request ID exceeds {ID_BYTES_MAX} bytes"
            ))),
        );
    }
    (id, operation)
}

pub(super) fn response(id: Option<String>, outcome: Outcome) -> String {
    let id = Json::from(id.unwrap_or_default());
    match outcome {
        Ok(result) => format!(r#"{{"type":"response","id":{id},"status":"ok","result":{result}}}"#),
        Err(error) => format!(
            r#"{{"type":"response","id":{id},"status":"error","error":{}}}"#,
            describe(&error)
        ),
    }
}

/// Clients reject codes that rstmdb does not declare, so the engine's own code goes in
/// `details.cause`.
pub(super) fn describe(error: &PoolError) -> Json {
    let text = error.to_string();
    let (cause, message) = match error {
        PoolError::Refused(_) => wire::error::split(&text),
        PoolError::Busy => ("LIMIT", text.as_str()),
        PoolError::Away => ("UNAVAILABLE", text.as_str()),
        PoolError::Late | PoolError::Lost | PoolError::Large | PoolError::Odd => {
            ("UNKNOWN", text.as_str())
        }
    };
    let is_batch = matches!(error.server_error(), Some(ServerError::BatchFailed { .. }));
    let code = if is_batch {
        "BAD_REQUEST"
    } else {
        rcp_code(cause)
    };
    let retryable = matches!(code, "RATE_LIMITED" | "WAL_IO_ERROR" | "INTERNAL_ERROR");
    json!({"code": code, "message": message, "retryable": retryable, "details": {"cause": cause}})
}

fn rcp_code(code: &str) -> &str {
    match Code::of(code) {
        // State machines use rstmdb's codes.
        Code::BadRequest
        | Code::Conflict
        | Code::InvalidTransition
        | Code::GuardFailed
        | Code::MachineNotFound
        | Code::MachineVersionExists
        | Code::MachineVersionLimit
        | Code::InstanceNotFound
        | Code::InstanceExists => code,
        // So do the errors of an RCP session, which the gateway raises itself.
        Code::Other if matches!(code, "UNSUPPORTED_PROTOCOL" | "AUTH_FAILED") => code,
        Code::Generic | Code::TooLarge => "BAD_REQUEST",
        Code::NoAuth | Code::NoPerm | Code::Denied => "UNAUTHORIZED",
        Code::WrongPass => "AUTH_FAILED",
        Code::Compacted => "NOT_FOUND",
        Code::Limit | Code::Locked => "RATE_LIMITED",
        Code::Misconf => "WAL_IO_ERROR",
        _ => "INTERNAL_ERROR",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twox_hash::XxHash3_64;

    /// The IDs of the valid requests, and whether the input broke the framing.
    fn decode(input: &[u8], chunk_bytes: usize) -> (Vec<String>, bool) {
        let mut decoder = Decoder::default();
        let mut ids = Vec::new();
        for chunk in input.chunks(chunk_bytes) {
            decoder.buffer().extend_from_slice(chunk);
            loop {
                match decoder.next_group() {
                    Ok(group) if group.is_empty() => break,
                    Ok(group) => ids.extend(
                        group
                            .into_iter()
                            .filter_map(|(id, operation)| operation.ok().and(id)),
                    ),
                    Err(_) => return (ids, true),
                }
            }
        }
        (ids, false)
    }

    #[test]
    fn fuzzed_input_decodes_the_same_in_any_chunks() {
        let request =
            |id| format!(r#"{{"id":"{id}","op":"GET_INSTANCE","params":{{"instance_id":"é"}}}}"#);
        let mut valid = Vec::new();
        client::rcp::encode(request(1).as_bytes(), &mut valid);
        let first_payload = valid.len() - request(1).len()..valid.len();
        valid.extend(format!("{}\r\n", request(2)).bytes());
        client::rcp::encode(request(3).as_bytes(), &mut valid);
        assert_eq!(
            decode(&valid, 1),
            (["1", "2", "3"].map(String::from).to_vec(), false)
        );
        for seed in 0..5000_u32 {
            let [at, mask, chunk, ..] = XxHash3_64::oneshot(&seed.to_le_bytes()).to_le_bytes();
            let mut input = valid.clone();
            let at = usize::from(at) % valid.len();
            input[at] ^= mask.max(1);
            let whole = decode(&input, input.len());
            assert_eq!(
                decode(&input, usize::from(chunk % 40) + 1),
                whole,
                "seed {seed}"
            );
            assert!(
                !first_payload.contains(&at) || whole == (Vec::new(), true),
                "seed {seed}: a damaged payload was accepted"
            );
            assert!(
                at < first_payload.end || whole.0[0] == "1",
                "seed {seed}: a request before the damage was lost"
            );
        }
    }
}
