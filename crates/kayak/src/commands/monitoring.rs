use std::process::ExitCode;

use kayak_core::base::names::MONITORING_ACCOUNT;
use kayak_core::object::to_yaml;
use kayak_core::render::monitoring::{ALERTS, ALERTS_FILE, prometheus_config};
use kayak_engine::store::asset_dir;
use serde_json::json;

use crate::context::Context;
use crate::error::CommandError;
use crate::output::{self, Output};

/// Print the scrape configuration and alert rules for a Prometheus in the cluster
///
/// The output is a ConfigMap to mount at /etc/prometheus. Prometheus must run with the service account `kayak-monitoring`,
/// which the setting `metrics.prometheusNamespace` creates.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  kayak monitoring | kayak kubectl apply -f -
  kayak monitoring alerts.yml >alerts.yml")]
pub struct MonitoringArgs {
    /// Print only this file
    #[arg(value_parser = [CONFIG_FILE, ALERTS_FILE])]
    file: Option<String>,
}

const CONFIG_FILE: &str = "prometheus.yml";

pub fn run(cx: &Context, args: &MonitoringArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let config = asset_dir::read(&cx.dirs.assets(&cx.cluster_name()?))?.cluster.config;
    let Some(namespace) = &config.metrics.prometheus_namespace else {
        return Err(CommandError::usage("the nodes do not serve metrics for Prometheus")
            .hint("set `metrics: { prometheusNamespace: monitoring }` with `kayak config edit`"));
    };
    let map = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": MONITORING_ACCOUNT, "namespace": namespace },
        "data": { CONFIG_FILE: to_yaml(&prometheus_config(&config.controller_label)), ALERTS_FILE: ALERTS },
    });
    let chosen = args.file.as_ref().map_or(&map, |file| &map["data"][file]);
    match cx.output {
        Output::Json => output::json(chosen)?,
        Output::Text => output::data(&chosen.as_str().map_or_else(|| to_yaml(chosen), str::to_owned)),
    }
    Ok(ExitCode::SUCCESS)
}
