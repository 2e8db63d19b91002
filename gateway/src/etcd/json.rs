//! Transcodes between protobuf and the JSON of etcd's gateway, using the descriptors instead of
//! generated code for each message.
//!
//! Bytes are base64, 64-bit integers are strings, and default values are omitted. As in etcd,
//! unknown fields are ignored.

use crate::store::pb::DESCRIPTORS;
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD};
use prost::Message;
use prost::encoding::{self, WireType};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    EnumValueDescriptorProto, FieldDescriptorProto, FileDescriptorSet, MethodDescriptorProto,
};
use serde_json::{Map, Value};
use std::collections::HashMap;
use std::sync::Arc;
use tonic::Status;

/// Each method's paths in the JSON gateway, after the version.
const PATHS: &[(&str, &[&str])] = &[
    ("Range", &["kv/range"]),
    ("Put", &["kv/put"]),
    ("DeleteRange", &["kv/deleterange"]),
    ("Txn", &["kv/txn"]),
    ("Compact", &["kv/compaction"]),
    ("Watch", &["watch"]),
    ("LeaseGrant", &["lease/grant"]),
    ("LeaseRevoke", &["lease/revoke", "kv/lease/revoke"]),
    ("LeaseKeepAlive", &["lease/keepalive"]),
    (
        "LeaseTimeToLive",
        &["lease/timetolive", "kv/lease/timetolive"],
    ),
    ("LeaseLeases", &["lease/leases", "kv/lease/leases"]),
    ("Lock", &["lock/lock"]),
    ("Unlock", &["lock/unlock"]),
    ("Campaign", &["election/campaign"]),
    ("Proclaim", &["election/proclaim"]),
    ("Leader", &["election/leader"]),
    ("Observe", &["election/observe"]),
    ("Resign", &["election/resign"]),
    ("MemberList", &["cluster/member/list"]),
    ("Status", &["maintenance/status"]),
    ("Alarm", &["maintenance/alarm"]),
    ("Defragment", &["maintenance/defragment"]),
    ("HashKV", &["maintenance/hashkv"]),
    ("Authenticate", &["auth/authenticate"]),
    ("AuthEnable", &["auth/enable"]),
    ("AuthDisable", &["auth/disable"]),
    ("AuthStatus", &["auth/status"]),
    ("UserAdd", &["auth/user/add"]),
    ("UserGet", &["auth/user/get"]),
    ("UserList", &["auth/user/list"]),
    ("UserDelete", &["auth/user/delete"]),
    ("UserChangePassword", &["auth/user/changepw"]),
    ("UserGrantRole", &["auth/user/grant"]),
    ("UserRevokeRole", &["auth/user/revoke"]),
    ("RoleAdd", &["auth/role/add"]),
    ("RoleGet", &["auth/role/get"]),
    ("RoleList", &["auth/role/list"]),
    ("RoleDelete", &["auth/role/delete"]),
    ("RoleGrantPermission", &["auth/role/grant"]),
    ("RoleRevokePermission", &["auth/role/revoke"]),
];

/// Methods by gRPC or JSON path, and types by qualified name.
#[derive(Default)]
pub(super) struct Schema {
    methods: HashMap<String, Arc<MethodDescriptorProto>>,
    messages: HashMap<String, Vec<FieldDescriptorProto>>,
    enums: HashMap<String, Vec<EnumValueDescriptorProto>>,
}

impl Schema {
    pub(super) fn load() -> Schema {
        let mut schema = Schema::default();
        for file in FileDescriptorSet::decode(DESCRIPTORS)
            .expect("the built-in descriptors are valid")
            .file
        {
            schema.enums.extend(file.enum_type.iter().map(|own| {
                (
                    format!(".{}.{}", file.package(), own.name()),
                    own.value.clone(),
                )
            }));
            for message in &file.message_type {
                let name = format!(".{}.{}", file.package(), message.name());
                schema.enums.extend(
                    message
                        .enum_type
                        .iter()
                        .map(|nested| (format!("{name}.{}", nested.name()), nested.value.clone())),
                );
                schema.messages.insert(name, message.field.clone());
            }
            for service in &file.service {
                for method in service.method.iter().cloned().map(Arc::new) {
                    for path in PATHS
                        .iter()
                        .filter(|(name, _)| *name == method.name())
                        .flat_map(|(_, paths)| *paths)
                    {
                        schema.methods.extend(
                            ["v3", "v3beta"]
                                .map(|version| (format!("/{version}/{path}"), method.clone())),
                        );
                    }
                    schema.methods.insert(
                        format!("/{}.{}/{}", file.package(), service.name(), method.name()),
                        method,
                    );
                }
            }
        }
        schema
    }

    pub(super) fn method(&self, path: &str) -> Option<&Arc<MethodDescriptorProto>> {
        self.methods.get(path)
    }

    pub(super) fn to_protobuf(&self, message: &str, json: &[u8]) -> Result<Vec<u8>, Status> {
        let object = serde_json::from_slice(json).map_err(|error| {
            Status::invalid_argument(format!("expected a JSON object: {error}"))
        })?;
        self.encode_message(message, &object)
    }

    /// The JSON parser has already limited the depth of `object`.
    fn encode_message(
        &self,
        message: &str,
        object: &Map<String, Value>,
    ) -> Result<Vec<u8>, Status> {
        let mut out = Vec::new();
        for field in &self.messages[message] {
            match (
                object
                    .get(field.name())
                    .or_else(|| object.get(field.json_name())),
                field.label(),
            ) {
                (None | Some(Value::Null), _) => {}
                (Some(Value::Array(values)), Label::Repeated) => values
                    .iter()
                    .try_for_each(|value| self.encode_field(field, value, &mut out))?,
                (Some(_), Label::Repeated) => return Err(expected(field, "an array")),
                (Some(value), _) => self.encode_field(field, value, &mut out)?,
            }
        }
        Ok(out)
    }

    fn encode_field(
        &self,
        field: &FieldDescriptorProto,
        value: &Value,
        out: &mut Vec<u8>,
    ) -> Result<(), Status> {
        let tag = field.number() as u32;
        match field.r#type() {
            Type::Message => {
                let object = value
                    .as_object()
                    .ok_or_else(|| expected(field, "an object"))?;
                encoding::bytes::encode(tag, &self.encode_message(field.type_name(), object)?, out);
            }
            Type::Bytes => {
                let text = value
                    .as_str()
                    .map(|text| text.trim_end_matches('=').replace(['\r', '\n'], ""));
                let bytes = text.and_then(|text| {
                    BASE64_STANDARD_NO_PAD
                        .decode(&text)
                        .or_else(|_| BASE64_URL_SAFE_NO_PAD.decode(&text))
                        .ok()
                });
                encoding::bytes::encode(tag, &bytes.ok_or_else(|| expected(field, "base64"))?, out);
            }
            Type::String => encoding::string::encode(
                tag,
                &value
                    .as_str()
                    .ok_or_else(|| expected(field, "a string"))?
                    .to_owned(),
                out,
            ),
            Type::Bool => encoding::bool::encode(
                tag,
                &value
                    .as_bool()
                    .ok_or_else(|| expected(field, "true or false"))?,
                out,
            ),
            Type::Enum => {
                let variants = &self.enums[field.type_name()];
                let names = || {
                    variants
                        .iter()
                        .map(|variant| variant.name())
                        .collect::<Vec<_>>()
                        .join(" or ")
                };
                let variant = variants
                    .iter()
                    .find(|variant| *value == variant.name() || *value == variant.number());
                encoding::int32::encode(
                    tag,
                    &variant.ok_or_else(|| expected(field, &names()))?.number(),
                    out,
                );
            }
            _ => {
                let number = value.as_i64().or_else(|| value.as_str()?.parse().ok());
                encoding::int64::encode(
                    tag,
                    &number.ok_or_else(|| expected(field, "a 64-bit integer"))?,
                    out,
                );
            }
        }
        Ok(())
    }

    /// Converts a response. Responses have no packed or fixed-width fields.
    pub(super) fn to_json(&self, message: &str, mut bytes: &[u8]) -> Option<Value> {
        let fields = &self.messages[message];
        let mut object = Map::new();
        while !bytes.is_empty() {
            let (tag, wire_type) = encoding::decode_key(&mut bytes).ok()?;
            let field = fields.iter().find(|field| field.number() as u32 == tag)?;
            let number = encoding::decode_varint(&mut bytes).ok()?;
            let content = if wire_type == WireType::LengthDelimited {
                bytes.split_off(..number as usize)?
            } else {
                &[]
            };
            let value = match field.r#type() {
                Type::Message => self.to_json(field.type_name(), content)?,
                Type::Bytes => BASE64_STANDARD.encode(content).into(),
                Type::String => String::from_utf8_lossy(content).into(),
                Type::Bool => (number != 0).into(),
                Type::Enum => self.enums[field.type_name()]
                    .iter()
                    .find(|variant| variant.number() as u64 == number)?
                    .name()
                    .into(),
                Type::Uint64 => number.to_string().into(),
                _ => (number as i64).to_string().into(),
            };
            if field.label() == Label::Repeated {
                object
                    .entry(field.name())
                    .or_insert(Value::Array(Vec::new()))
                    .as_array_mut()?
                    .push(value);
            } else {
                object.insert(field.name().to_owned(), value);
            }
        }
        Some(object.into())
    }
}

fn expected(field: &FieldDescriptorProto, what: &str) -> Status {
    Status::invalid_argument(format!("{}: expected {what}", field.name()))
}

/// Finds the end of a JSON object in a growing buffer, examining each byte once.
#[derive(Default)]
pub(super) struct ObjectScanner {
    position: usize,
    depth: isize,
    in_string: bool,
}

impl ObjectScanner {
    /// The length of the object at the start of `buffer`, once it is complete. Other input ends
    /// after one byte, and fails to parse.
    pub(super) fn find_end(&mut self, buffer: &[u8]) -> Option<usize> {
        loop {
            match (buffer.get(self.position)?, self.in_string) {
                (b'"', _) => self.in_string = !self.in_string,
                (b'\\', true) => self.position += 1,
                (b'{', false) => self.depth += 1,
                (b'}', false) => self.depth -= 1,
                _ => {}
            }
            self.position += 1;
            if self.depth <= 0 {
                return Some(std::mem::take(self).position);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::pb::TxnRequest;

    const TXN: &str = ".etcdserverpb.TxnRequest";
    const SAMPLE: &[u8] = br#"{"compare": [{"target": "MOD", "result": 1, "key": "YQ", "modRevision": -7}], "other": "}\"{\\",
        "success": [{"request_txn": {"failure": [{"requestPut": {"key": "_w==", "lease": "9007199254740993", "prev_kv": true}}]}}]}"#;

    #[test]
    fn accepted_spellings_become_the_canonical_one() {
        let schema = Schema::load();
        let put = serde_json::json!({
            "request_put": {"key": "/w==", "lease": "9007199254740993", "prev_kv": true}
        });
        let compare = serde_json::json!({
            "target": "MOD",
            "result": "GREATER",
            "key": "YQ==",
            "mod_revision": "-7"
        });
        let canonical = serde_json::json!({
            "compare": [compare],
            "success": [{"request_txn": {"failure": [put]}}]
        });
        assert_eq!(
            schema.to_json(TXN, &schema.to_protobuf(TXN, SAMPLE).unwrap()),
            Some(canonical)
        );
        assert_eq!(
            schema
                .to_protobuf(TXN, br#"{"compare": [{"key": "!"}]}"#)
                .unwrap_err()
                .message(),
            "key: expected base64"
        );
    }

    #[test]
    fn mutated_input_is_rejected_or_framed_and_transcoded() {
        let schema = Schema::load();
        let mut accepted = 0;
        for seed in 0..5000_u64 {
            let [a, b, c, d, ..] = twox_hash::XxHash3_64::oneshot(&seed.to_le_bytes())
                .to_le_bytes()
                .map(|byte| usize::from(byte) % SAMPLE.len());
            let mut input = SAMPLE.to_vec();
            input[a] = SAMPLE[b];
            input[c] = SAMPLE[d];
            let mut scanner = ObjectScanner::default();
            let end = (0..=input.len()).find_map(|received| scanner.find_end(&input[..received]));
            if let Ok(message) = schema.to_protobuf(TXN, &input) {
                assert_eq!(end, Some(input.trim_ascii_end().len()), "seed {seed}");
                TxnRequest::decode(&message[..]).unwrap();
                accepted += 1;
            }
        }
        assert!(accepted > 100);
    }
}
