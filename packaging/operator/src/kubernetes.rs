//! Access to the Kubernetes API, always within the operator's namespace.

use crate::resource::{API_GROUP, API_VERSION, KIND, Spec, Status};
use anyhow::Result;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, Object, Patch, PatchParams,
};
use kube::{Api, Client, Resource};
use serde_json::Value;
use std::fmt;

pub(crate) const MANAGER: &str = "corewheel-operator";

/// A built-in type of object that lives in a namespace.
pub(crate) trait Namespaced:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()>
{
}

impl<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>> Namespaced for K {}

/// The kind and name of an object.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ObjectId {
    resource: ApiResource,
    pub(crate) name: String,
}

/// An object that is ready to be applied.
#[derive(Debug, PartialEq)]
pub(crate) struct Manifest {
    pub(crate) id: ObjectId,
    /// The value of its digest annotation.
    pub(crate) digest: String,
    /// It has the [user's fields](crate::additions), which a typed object could not hold unchanged.
    pub(crate) json: Value,
}

#[derive(Clone)]
pub(crate) struct Kubernetes(pub(crate) Client);

impl ObjectId {
    pub(crate) fn of<K: Namespaced>(name: String) -> ObjectId {
        ObjectId {
            resource: ApiResource::erase::<K>(&()),
            name,
        }
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.resource.kind, self.name)
    }
}

impl Kubernetes {
    pub(crate) fn api<K: Namespaced>(&self) -> Api<K> {
        Api::default_namespaced(self.0.clone())
    }

    pub(crate) fn clusters(&self) -> Api<Object<Spec, Status>> {
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(API_GROUP, API_VERSION, KIND));
        Api::default_namespaced_with(self.0.clone(), &resource)
    }

    /// `None` if the object does not exist.
    pub(crate) async fn metadata(&self, id: &ObjectId) -> Result<Option<ObjectMeta>> {
        let object = self.api_for(id).get_opt(&id.name).await?;
        Ok(object.map(|object| object.metadata))
    }

    pub(crate) async fn apply(&self, manifest: &Manifest) -> Result<()> {
        self.patch(manifest, apply_params()).await
    }

    /// Has the API server validate a manifest without storing it.
    pub(crate) async fn validate(&self, manifest: &Manifest) -> Result<()> {
        self.patch(manifest, apply_params().dry_run()).await
    }

    pub(crate) async fn delete(&self, id: &ObjectId) -> Result<()> {
        self.api_for(id)
            .delete(&id.name, &DeleteParams::background())
            .await?;
        Ok(())
    }

    async fn patch(&self, manifest: &Manifest, params: PatchParams) -> Result<()> {
        self.api_for(&manifest.id)
            .patch(&manifest.id.name, &params, &Patch::Apply(&manifest.json))
            .await?;
        Ok(())
    }

    fn api_for(&self, id: &ObjectId) -> Api<DynamicObject> {
        Api::default_namespaced_with(self.0.clone(), &id.resource)
    }
}

fn apply_params() -> PatchParams {
    PatchParams::apply(MANAGER).force().validation_strict()
}

pub(crate) fn annotation<'a>(metadata: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

pub(crate) fn label<'a>(metadata: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    metadata.labels.as_ref()?.get(name).map(String::as_str)
}

/// The message of an error, without the debug output that kube adds to the API server's.
pub(crate) fn describe(error: &anyhow::Error) -> String {
    match error.downcast_ref() {
        Some(kube::Error::Api(status)) => status.message.clone(),
        _ => format!("{error:#}"),
    }
}
