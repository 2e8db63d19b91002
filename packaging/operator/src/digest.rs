//! The annotation by which a live object shows the manifest or pod template that it was made from.

use crate::kubernetes::annotation;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use ring::digest::{SHA256, digest};
use serde_json::Value;

pub(crate) const ANNOTATION: &str = "corewheel.io/digest";
const DIGEST_BYTES: usize = 16;

/// The fields of a `Value` are sorted, so equal objects have equal digests.
pub(crate) fn compute(value: &Value) -> String {
    let hash = digest(&SHA256, value.to_string().as_bytes());
    hex(&hash.as_ref()[..DIGEST_BYTES])
}

/// Empty if the object has no such annotation.
pub(crate) fn stored_in(metadata: &ObjectMeta) -> &str {
    annotation(metadata, ANNOTATION).unwrap_or_default()
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
