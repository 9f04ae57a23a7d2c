//! The pending certificate requests. A request that fails does not delay the others.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::Node;
use kayak_core::base::chain::chain;
use kayak_core::config::ControllerLabel;
use kayak_core::join::Record;
use kayak_core::node::{Controller, Signer};
use kube::Client;
use kube::api::{Api, Patch, PatchParams};
use serde::Deserialize as _;
use serde_json::Value;
use serde_json::json;

use super::controller::{self, ControllerRequest, Purpose};
use super::nodes::ConfiguredNodes;
use super::{Decision, bootstrap, serving};
use crate::client::cluster::ApiError;
use crate::client::raw::{Raw, path_segment};
use crate::status::StatusStore;

const SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// The prefix of status subjects about single requests.
const REQUEST: &str = "request ";
const SIGNING: &str = "signer of etcd's certificates";

#[derive(Debug, thiserror::Error)]
enum SignError {
    #[error(transparent)]
    Sign(controller::SignError),
    #[error("failed to write the certificate")]
    Write(#[source] ApiError),
}

/// A request without a decision that may be for kayak's agents.
#[derive(Clone, PartialEq)]
pub(super) struct Pending {
    name: String,
    /// The error if the request is malformed.
    request: Result<CertificateSigningRequest, String>,
}

impl Pending {
    pub(super) fn of(object: &Value) -> Option<Self> {
        let request = CertificateSigningRequest::deserialize(object).map_err(|error| error.to_string());
        let is_relevant =
            request.as_ref().map_or(true, |request| is_ours(request, true) && is_pending(request));
        is_relevant.then_some(Self { name: object["metadata"]["name"].as_str()?.to_owned(), request })
    }
}

pub(super) struct Queue<'a> {
    client: Client,
    requests: Api<Raw<CertificateSigningRequest>>,
    status_store: &'a StatusStore,
    label: &'a ControllerLabel,
    signer: Option<&'a Signer>,
    pending: BTreeMap<String, CertificateSigningRequest>,
    /// The last list. A request that was decided stays in it until the watch reports the decision.
    listed: BTreeMap<String, Pending>,
}

impl<'a> Queue<'a> {
    pub(super) fn new(client: Client, controller: &'a Controller, status_store: &'a StatusStore) -> Self {
        status_store.resolved_all(REQUEST);
        Self {
            requests: Api::all(client.clone()),
            client,
            status_store,
            label: &controller.label,
            signer: controller.signer.as_ref(),
            pending: BTreeMap::new(),
            listed: BTreeMap::new(),
        }
    }

    pub(super) fn update(&mut self, listed: Vec<Pending>) {
        let mut before = std::mem::take(&mut self.listed);
        for pending in listed {
            let name = pending.name.clone();
            if before.remove(&name).as_ref() != Some(&pending) {
                self.remove(&name);
                match &pending.request {
                    Ok(request) if is_ours(request, self.signer.is_some()) => {
                        self.pending.insert(name.clone(), request.clone());
                    }
                    Ok(_) => {}
                    Err(reason) => self.report(&name, reason, false),
                }
            }
            self.listed.insert(name, pending);
        }
        for name in before.keys() {
            self.remove(name);
        }
    }

    fn remove(&mut self, name: &str) {
        self.pending.remove(name);
        self.status_store.resolved(&subject(name));
    }

    fn report(&self, name: &str, reason: &str, is_transient: bool) {
        let shown = name.escape_debug();
        let sentence = format!("The certificate request `{shown}` cannot be decided on: {reason}.");
        if is_transient {
            self.status_store.transient_trouble(&subject(name), &sentence);
        } else {
            self.status_store.trouble(&subject(name), &sentence);
        }
    }

    /// Decides on all pending requests, and returns whether a call of the API failed. Fails only if the API does not accept the
    /// client's certificate: a new client reads the current one.
    pub(super) async fn process(
        &mut self,
        configured: &ConfiguredNodes,
        joined: &BTreeMap<String, Record>,
    ) -> Result<bool, ApiError> {
        let joined = configured.admissible(joined);
        let (mut done, mut unauthorized, mut has_failed) = (Vec::new(), None, false);
        for (name, request) in &self.pending {
            match self.process_one(name, request, configured, &joined).await {
                Ok(true) => done.push(name.clone()),
                Ok(false) => {}
                Err(error) => {
                    let error = ApiError::from(error);
                    self.report(name, &chain(&error), error.is_transient());
                    has_failed = true;
                    unauthorized = unauthorized.or(Some(error).filter(ApiError::is_unauthorized));
                }
            }
        }
        for name in done {
            self.remove(&name);
        }
        unauthorized.map_or(Ok(has_failed), Err)
    }

    /// Returns whether the request is done.
    async fn process_one(
        &self,
        name: &str,
        request: &CertificateSigningRequest,
        configured: &ConfiguredNodes,
        joined: &BTreeMap<String, Record>,
    ) -> Result<bool, kube::Error> {
        let mut to_sign = None;
        let decision = if let Some(purpose) = Purpose::of(&request.spec, self.signer.is_some()) {
            match ControllerRequest::read(purpose, &request.spec) {
                Ok(read) => match configured.candidate(read.node, joined) {
                    Some(node) => self.judge(&to_sign.insert((read, node)).1.name).await?,
                    None => Decision::Deny(format!("`{}` may not become a controller", read.node)),
                },
                Err(reason) => Decision::Deny(reason),
            }
        } else if request.spec.signer_name == CLIENT_SIGNER {
            bootstrap::decide(&self.client, request, configured, self.label).await?
        } else {
            serving::decide(&request.spec, &configured.with(joined))
        };
        let (kind, reason, message) = match decision {
            Decision::Wait(reason) => {
                self.status_store.trouble(&subject(name), &reason);
                return Ok(false);
            }
            Decision::Approve => ("Approved", "NodeMatches", "node, names and addresses match".to_owned()),
            Decision::Deny(reason) => {
                to_sign = None;
                ("Denied", "NodeDiffers", reason)
            }
        };
        tracing::info!(request = name, kind, "{message}");
        self.write_condition(name, kind, reason, &message).await?;
        if let (Some((request, node)), Some(signer)) = (to_sign, self.signer) {
            match self.sign(name, &request, &node, signer).await {
                Ok(()) => self.status_store.resolved(SIGNING),
                // The node makes a new request when it gets no certificate.
                Err(error) => {
                    let sentence = format!("A controller's certificate was not signed: {}.", chain(&error));
                    self.status_store.trouble(SIGNING, &sentence);
                }
            }
        }
        Ok(true)
    }

    async fn judge(&self, node: &str) -> Result<Decision, kube::Error> {
        let object = Api::<Node>::all(self.client.clone()).get_opt(&path_segment(node)).await?;
        Ok(match controller::judge(node, self.label, object.as_ref()) {
            Ok(()) => Decision::Approve,
            Err(reason) => Decision::Deny(reason),
        })
    }

    async fn write_condition(
        &self,
        name: &str,
        kind: &str,
        reason: &str,
        message: &str,
    ) -> Result<(), kube::Error> {
        let condition = json!({ "type": kind, "status": "True", "reason": reason, "message": message });
        let patch = Patch::Strategic(json!({ "status": { "conditions": [condition] } }));
        let parameters = PatchParams::default();
        match self.requests.patch_subresource("approval", &path_segment(name), &parameters, &patch).await {
            // The request was deleted, or another controller's agent has decided on it.
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409 | 422) => Ok(()),
            written => written.map(drop),
        }
    }

    async fn sign(
        &self,
        name: &str,
        request: &ControllerRequest<'_>,
        node: &kayak_core::cluster::Node,
        signer: &Signer,
    ) -> Result<(), SignError> {
        let certificate = request.sign(node, signer).map_err(SignError::Sign)?;
        let Some(certificate) = certificate else { return Ok(()) };
        let certificate = ByteString(certificate.into_bytes());
        let patch = Patch::Merge(json!({ "status": { "certificate": certificate } }));
        match self.requests.patch_status(&path_segment(name), &PatchParams::default(), &patch).await {
            // A certificate cannot be replaced: another controller's agent has signed.
            Err(kube::Error::Api(status)) if status.code == 422 && self.is_signed(name).await => Ok(()),
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
            written => written.map(drop).map_err(|error| SignError::Write(error.into())),
        }
    }

    async fn is_signed(&self, name: &str) -> bool {
        let request = self.requests.get(&path_segment(name)).await;
        request.is_ok_and(|request| request.into_value().pointer("/status/certificate").is_some())
    }
}

/// Whether kayak's agents decide on a request.
fn is_ours(request: &CertificateSigningRequest, has_signer: bool) -> bool {
    match request.spec.signer_name.as_str() {
        SERVING_SIGNER => true,
        CLIENT_SIGNER => bootstrap::is_by_token(request),
        _ => Purpose::of(&request.spec, has_signer).is_some(),
    }
}

fn subject(request: &str) -> String {
    format!("{REQUEST}{request}")
}

fn is_pending(request: &CertificateSigningRequest) -> bool {
    let conditions = request.status.iter().flat_map(|status| &status.conditions).flatten();
    !conditions.into_iter().any(|condition| matches!(condition.type_.as_str(), "Approved" | "Denied"))
}
