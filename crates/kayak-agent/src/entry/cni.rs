//! kayak as the last CNI plugin of a pod. It returns when the agent has loaded the pod's rules for NetworkPolicies.

use std::io;
use std::path::Path;
use std::time::Duration;

use kayak_core::base::paths::POLICIES_SOCKET;
use kayak_core::policy::Owner;
use kayak_system::pace::timeout;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::network::pod_network::conflist::{POD_ANNOTATIONS, VERSION};
use crate::network::policies::{Answer, Request};
use crate::system::wait;

/// The variable by which the runtime says what a plugin should do.
pub const COMMAND: &str = "CNI_COMMAND";
/// Longer than the agent's own timeouts together.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The specification's code for "try again later".
const TRY_AGAIN: u8 = 11;

/// Returns the plugin's output, also if it failed. `variable` reads the environment.
pub async fn run(variable: impl Fn(&str) -> String, input: &str) -> Result<Option<Value>, Value> {
    let failed = |reason: String| {
        let message = format!("the pod waits for its NetworkPolicies: {reason}; see `kayak status`");
        json!({ "cniVersion": VERSION, "code": TRY_AGAIN, "msg": message })
    };
    match variable(COMMAND).as_str() {
        "VERSION" => Ok(Some(json!({ "cniVersion": VERSION, "supportedVersions": [VERSION] }))),
        "ADD" => {
            let mut config: Value = serde_json::from_str(input).map_err(|error| failed(error.to_string()))?;
            match timeout(TIMEOUT, ask(&request(&variable, &config))).await {
                Ok(Ok(Ok(()))) => Ok(Some(config["prevResult"].take())),
                Ok(Ok(Err(reason))) => Err(failed(reason)),
                Ok(Err(error)) => Err(failed(format!("failed to ask the node's agent: {error}"))),
                Err(_) => Err(failed("the node's agent does not answer".into())),
            }
        }
        // The agent sees by itself that a sandbox is gone.
        _ => Ok(None),
    }
}

fn request(variable: impl Fn(&str) -> String, config: &Value) -> Request {
    let arguments = variable("CNI_ARGS");
    let pod = |field: &str| {
        let mut pairs = arguments.split(';').filter_map(|pair| pair.split_once('='));
        pairs.find(|(name, _)| name.strip_prefix("K8S_POD_") == Some(field)).map_or("", |(_, value)| value)
    };
    let annotation = |name: &str| config["runtimeConfig"][POD_ANNOTATIONS][name].as_str();
    Request {
        sandbox: variable("CNI_CONTAINERID"),
        owner: Owner::new(pod("NAMESPACE"), pod("NAME"), pod("UID"), annotation),
    }
}

async fn ask(request: &Request) -> io::Result<Answer> {
    let (mut agent, mut answer) = (wait::for_listener(Path::new(POLICIES_SOCKET)).await?, Vec::new());
    agent.write_all(format!("{}\n", json!(request)).as_bytes()).await?;
    agent.read_to_end(&mut answer).await?;
    Ok(serde_json::from_slice(&answer)?)
}
