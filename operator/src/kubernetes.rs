//! Access to the Kubernetes API, always within the operator's namespace.

use crate::resource::{API_VERSION, KIND, Spec};
use anyhow::Result;
use k8s_openapi::NamespaceResourceScope;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Object, Patch, PatchParams};
use kube::{Api, Client, Resource};
use serde_json::Value;

pub(crate) const MANAGER: &str = "corewheel-operator";

#[derive(Clone)]
pub(crate) struct Kubernetes(pub(crate) Client);

impl Kubernetes {
    pub(crate) fn api<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(&self) -> Api<K> {
        Api::default_namespaced(self.0.clone())
    }

    pub(crate) fn clusters(&self) -> Api<Object<Spec, Value>> {
        Api::default_namespaced_with(self.0.clone(), &api_resource(API_VERSION, KIND))
    }

    /// Manifests stay JSON, so that the API server sees and rejects unknown fields in the parts that come from the user.
    pub(crate) fn api_for(&self, manifest: &Value) -> Api<DynamicObject> {
        Api::default_namespaced_with(self.0.clone(), &api_resource(text(&manifest["apiVersion"]), text(&manifest["kind"])))
    }

    pub(crate) async fn apply(&self, manifest: &Value, dry_run: bool) -> Result<()> {
        let params = PatchParams { dry_run, ..PatchParams::apply(MANAGER).force().validation_strict() };
        self.api_for(manifest).patch(name_of(manifest), &params, &Patch::Apply(manifest)).await?;
        Ok(())
    }
}

fn api_resource(api_version: &str, kind: &str) -> ApiResource {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind))
}

pub(crate) fn name_of(manifest: &Value) -> &str {
    text(&manifest["metadata"]["name"])
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The message of an error, without the debug output that kube adds to the API server's.
pub(crate) fn describe(error: &anyhow::Error) -> String {
    match error.downcast_ref() {
        Some(kube::Error::Api(status)) => status.message.clone(),
        _ => format!("{error:#}"),
    }
}
