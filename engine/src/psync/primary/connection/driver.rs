//! Writes the RDB payload and the command stream to this core's replica connections.

use super::{BUFFERED_RDB_BYTES_MAX, Frame, Handshake, NEWLINE_NS, OUTPUT_BYTES_AHEAD, Replica, Sent, Step};
use crate::net::connection::Modes;
use crate::psync::primary::PsyncMessage;
use crate::runtime::core::Core;
use config::settings::ClientClass;
use netio::{ConnId, Kernel};
use shards::rdb::Binding;
use std::collections::VecDeque;
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Turns a client into a replica. The reply is sent when its sync starts.
    pub(crate) fn admit_replica(&mut self, conn: ConnId, handshake: Handshake) {
        self.replication.handshakes.remove(&conn);
        self.replication.replicas.push(Replica {
            conn,
            handshake,
            step: Step::Waiting,
            fragments: VecDeque::new(),
            open: None,
            cores_left: self.placement.core_count(),
            stream: VecDeque::new(),
            stream_bytes: 0,
            newline: self.now.monotonic,
            over_soft_since: None,
        });
        if let Some(conn) = self.connection(conn) {
            conn.modes.set(Modes::REPLICA, true);
        }
    }

    fn replica(&mut self, conn: ConnId) -> Option<&mut Replica> {
        self.replication.replicas.iter_mut().find(|replica| replica.conn == conn)
    }

    fn write_to_replica(&mut self, conn: ConnId, text: &str) {
        if let Some(known) = self.connection(conn) {
            known.output.extend_from_slice(text.as_bytes());
            self.clients.mark_dirty(conn);
        }
    }

    pub(crate) fn begin_rdb(&mut self, conn: ConnId, id: &str, offset: u64) {
        let mut random = || self.kernel.entropy();
        let mark = format!("{:016x}{:016x}{:08x}", random(), random(), random() as u32);
        let seconds = (self.now.wall.0 / 1000).to_string();
        let Some(replica) = self.replica(conn) else { return };
        let mut head = Vec::new();
        if !replica.handshake.is_plain {
            head.extend_from_slice(format!("+FULLRESYNC {id} {offset}\r\n").as_bytes());
        }
        let about = [("redis-ver", crate::commands::REDIS_VERSION), ("redis-bits", "64"), ("ctime", &seconds)];
        replica.step = if replica.handshake.knows_eof {
            head.extend_from_slice(format!("$EOF:{mark}\r\n").as_bytes());
            Step::Keys { binding: Binding::begin(&about, &mut head), frame: Frame::Mark(mark) }
        } else {
            let mut file = Vec::new();
            Step::Keys { binding: Binding::begin(&about, &mut file), frame: Frame::Length(file) }
        };
        if let Some(known) = self.connection(conn) {
            known.output.extend_from_slice(&head);
            self.clients.mark_dirty(conn);
        }
        tracing::info!("full sync started for replica {}", self.replica_text(conn));
    }

    pub(crate) fn continue_stream(&mut self, conn: ConnId, id: &str, chunks: Vec<Arc<[u8]>>) {
        let Some(replica) = self.replica(conn) else { return };
        replica.step = Step::Following;
        replica.stream_bytes = chunks.iter().map(|chunk| chunk.len()).sum();
        replica.stream = chunks.into();
        let reply = if replica.handshake.knows_psync2 { format!("+CONTINUE {id}\r\n") } else { "+CONTINUE\r\n".to_owned() };
        self.write_to_replica(conn, &reply);
        tracing::info!("partial resync accepted for replica {}", self.replica_text(conn));
    }

    pub(in crate::psync::primary) fn on_fragment(&mut self, conn: ConnId, sent: Sent, is_last: bool) {
        if let Some(replica) = self.replica(conn) {
            replica.fragments.push_back(sent);
            replica.cores_left -= u16::from(is_last);
        }
    }

    pub(crate) fn on_stream(&mut self, conn: ConnId, bytes: Arc<[u8]>) {
        let limit = self.executor.settings.output_limit(ClientClass::Replica);
        let Some(replica) = self.replica(conn) else { return };
        replica.stream_bytes += bytes.len();
        replica.stream.push_back(bytes);
        if limit.hard_bytes > 0 && replica.stream_bytes > limit.hard_bytes {
            self.executor.metrics.closed_output_over_limit += 1;
            self.drop_replica(conn, "hard client-output-buffer-limit exceeded");
        }
    }

    /// `REPLCONF ACK`.
    pub(crate) fn take_replica_ack(&mut self, conn: ConnId, offset: u64) {
        let home = self.id;
        let Some(replica) = self.replica(conn) else { return };
        let id = replica.id(home);
        match replica.step {
            Step::Waiting | Step::Keys { .. } => return,
            Step::Loading => {
                replica.step = Step::Following;
                tracing::info!("full sync finished for replica {}", self.replica_text(conn));
            }
            Step::Following => {}
        }
        self.send_psync(crate::psync::primary::COORDINATOR_CORE, PsyncMessage::Acked(id, offset));
    }

    /// Fills the output of this core's replicas, up to what their sockets accept.
    pub(crate) fn feed_replicas(&mut self) {
        for index in 0..self.replication.replicas.len() {
            let Core { replication, clients, .. } = self;
            let Some(replica) = replication.replicas.get_mut(index) else { return };
            let conn = clients.get_mut(replica.conn);
            let Some(conn) = conn.filter(|conn| conn.id == replica.conn) else { continue };
            let (before, mut taken, mut outcome) = (conn.output.len(), Vec::new(), None);
            while conn.output_bytes() < OUTPUT_BYTES_AHEAD {
                match &mut replica.step {
                    Step::Keys { .. } if !replica.fragments.is_empty() => {
                        let Some(Sent { from, number, bytes, .. }) = replica.next_fragment() else { break };
                        let Step::Keys { binding, frame } = &mut replica.step else { break };
                        match frame {
                            Frame::Mark(_) => binding.add(&bytes, &mut conn.output),
                            Frame::Length(file) => binding.add(&bytes, file),
                        }
                        taken.push((from, number, bytes.len()));
                        if matches!(frame, Frame::Length(file) if file.len() > BUFFERED_RDB_BYTES_MAX) {
                            outcome = Some(Err("a snapshot over 256 MiB requires REPLCONF capa eof"));
                            break;
                        }
                    }
                    Step::Keys { .. } if replica.cores_left == 0 => {
                        let Step::Keys { binding, frame } = std::mem::replace(&mut replica.step, Step::Loading) else { break };
                        match frame {
                            Frame::Mark(mark) => {
                                binding.end(&mut conn.output);
                                conn.output.extend_from_slice(mark.as_bytes());
                            }
                            Frame::Length(mut file) => {
                                binding.end(&mut file);
                                conn.output.extend_from_slice(format!("${}\r\n", file.len()).as_bytes());
                                conn.output.append(&mut file);
                                // Such a replica does not acknowledge the file, so the stream follows immediately.
                                replica.step = Step::Following;
                                outcome = Some(Ok(()));
                            }
                        }
                        conn.modes.set(Modes::CLOSE_AFTER_REPLY, replica.handshake.keys_only);
                    }
                    Step::Following => {
                        let Some(bytes) = replica.stream.pop_front() else { break };
                        replica.stream_bytes -= bytes.len();
                        conn.output.extend_from_slice(&bytes);
                    }
                    _ => break,
                }
            }
            let id = replica.id(self.id);
            if conn.output.len() > before {
                clients.mark_dirty(id.conn);
            }
            for (core, number, bytes) in taken {
                self.send_psync(core, PsyncMessage::Taken(number, bytes));
            }
            match outcome {
                Some(Ok(())) => self.send_psync(crate::psync::primary::COORDINATOR_CORE, PsyncMessage::Acked(id, 0)),
                Some(Err(why)) => self.drop_replica(id.conn, why),
                None => {}
            }
        }
    }

    /// Disconnects slow or silent replicas and sends keepalives. Runs ten times per second.
    pub(crate) fn check_replicas(&mut self) {
        let now = self.now.monotonic;
        let settings = self.executor.settings.clone();
        let limit = settings.output_limit(ClientClass::Replica);
        let (soft_ns, silent_ns) = (u64::from(limit.soft_s) * 1_000_000_000, u64::from(settings.replica_timeout_s) * 1_000_000_000);
        let (mut dropped, mut keepalives) = (Vec::new(), Vec::new());
        for replica in &mut self.replication.replicas {
            let Some(conn) = self.clients.get(replica.conn) else { continue };
            let is_over = limit.soft_bytes > 0 && replica.stream_bytes > limit.soft_bytes && matches!(replica.step, Step::Following);
            replica.over_soft_since = is_over.then(|| replica.over_soft_since.unwrap_or(now));
            if replica.over_soft_since.is_some_and(|since| now.since(since) > soft_ns) {
                dropped.push((replica.conn, "soft client-output-buffer-limit exceeded"));
            } else if matches!(replica.step, Step::Loading | Step::Following)
                && !replica.handshake.is_plain
                && now.since(conn.active) > silent_ns
            {
                dropped.push((replica.conn, "no acknowledgement within repl-timeout"));
            } else if matches!(replica.step, Step::Keys { .. }) && conn.sending && now.since(conn.progress) > silent_ns {
                dropped.push((replica.conn, "full sync stalled for repl-timeout"));
            } else if replica.waits() && now.since(replica.newline) >= NEWLINE_NS {
                replica.newline = now;
                keepalives.push(replica.conn);
            }
        }
        keepalives.into_iter().for_each(|conn| self.write_to_replica(conn, "\n"));
        for (conn, why) in dropped {
            self.drop_replica(conn, why);
        }
    }

    /// Closes a replica's connection. The replica is expected to reconnect.
    pub(crate) fn drop_replica(&mut self, conn: ConnId, why: &str) {
        if self.replica(conn).is_some() {
            tracing::warn!("disconnecting replica {}: {why}", self.replica_text(conn));
            self.close(conn);
        }
    }

    /// Whether the whole stream has been written to the sockets of this core's online replicas.
    pub(crate) fn replicas_are_flushed(&self) -> bool {
        self.replication.replicas.iter().all(|replica| {
            let conn = self.clients.get(replica.conn);
            let is_sent = conn.is_none_or(|conn| !conn.sending && conn.output.is_empty());
            !matches!(replica.step, Step::Following) || (replica.stream.is_empty() && is_sent)
        })
    }

    pub(crate) fn replica_text(&self, conn: ConnId) -> String {
        let conn = self.clients.get(conn);
        conn.map_or_else(String::new, |conn| conn.peer_text(&self.kernel, &self.executor.settings))
    }
}
