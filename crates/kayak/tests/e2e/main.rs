//! Scenarios on real clusters, cheapest stage first. CONTRIBUTING.md says how to run some of them and how to add one.
//!
//! They need root, the bundle (`make bundle`), busybox-static, iproute2, nftables, openvpn and /dev/net/tun.

#![expect(clippy::unwrap_used, clippy::print_stderr, unreachable_pub, reason = "tests")]

mod access;
mod adopt;
mod applications;
mod backup;
mod boot;
mod bundle;
mod certificate_requests;
mod certificates;
mod checkpoints;
mod cis_benchmark;
mod client;
mod cluster;
mod conformance;
mod control_plane;
mod diagnostics;
mod disks;
mod drill;
mod edited_assets;
mod edits;
mod firewall;
mod home_server;
mod host_network;
mod image;
mod interrupted_runs;
mod inventory;
mod ip_families;
mod joining;
mod json_fields;
mod leftovers;
mod machine;
mod machines;
mod measure;
mod netns;
mod nft_versions;
mod node;
mod pivot;
mod pod_network;
mod policies;
mod power_loss;
mod preflight;
mod processes;
mod promotion;
mod recovery;
mod registries;
#[path = "../registry/mod.rs"]
#[expect(dead_code, reason = "only `distribution.rs` injects faults")]
mod registry;
mod repairs;
mod scan;
mod settings;
mod six_nodes;
mod stage;
mod status;
mod takeover;
mod terraform;
mod upgrade;
mod virtual_address;
mod vm;
mod vpn;
mod web;
mod workloads;
mod writer;

use std::process::ExitCode;

use libtest_mimic::Arguments;

use stage::{Scenarios, Stage};

/// Lists functions with their paths, which are the names of the tests.
macro_rules! scenarios {
    ($($scenario:path),* $(,)?) => { &[$((stringify!($scenario), $scenario)),*] };
}

/// Scenarios that compare the whole machine, need both of two cores, or measure times on their own clusters.
const ALONE: Scenarios<fn()> = scenarios![
    preflight::invalid_arguments_and_files_change_nothing,
    preflight::all_errors_are_reported_before_anything_changes,
    preflight::root_in_a_user_namespace_is_refused,
    nft_versions::images_read_the_sets_of_a_newer_nft_and_write_sets_for_an_older_one,
    inventory::down_reports_leftovers_with_their_remedy,
];

/// Scenarios on the shared cluster of one node, which they leave as they found it.
const ONE_NODE: Scenarios<stage::OnCluster> = scenarios![
    pivot::clients_lose_no_request_during_pivot,
    pivot::second_up_changes_nothing,
    control_plane::control_plane_consists_of_ordinary_objects,
    control_plane::logs_exec_and_port_forward_reach_api_server,
    control_plane::secrets_are_encrypted_in_etcd,
    access::kubeconfig_behind_sudo_belongs_to_the_user,
    access::kubeconfig_with_several_files_switches_only_on_request,
    access::kubeconfig_for_a_user_grants_their_role_only,
    access::expired_kubeconfig_is_refused,
    access::exported_keys_replace_lost_assets,
    access::flannel_may_change_only_annotations_of_its_own_node,
    access::nodes_choose_neither_pod_ranges_nor_labels_of_static_pods,
    access::system_priority_is_refused_where_pod_security_is_enforced,
    access::settings_that_reject_control_plane_pods_are_refused,
    access::services_cannot_take_the_address_of_the_api,
    workloads::images_in_oci_layout_are_loaded,
    workloads::web_server_is_reachable_by_name_and_node_port,
    workloads::volumes_mount_propagation_and_jobs_work,
    workloads::claims_load_balancers_and_metrics_work_by_default,
    policies::policies_apply_from_the_first_packet_and_outlive_the_agent,
    cis_benchmark::cis_benchmark_reports_no_unexplained_failure,
    cis_benchmark::audit_log_records_watches_of_secrets,
    node::every_listener_has_an_owner_and_a_narrow_address,
    node::bundled_images_are_pinned,
    nft_versions::older_and_newer_nft_read_the_tables_of_a_node,
    status::status_of_healthy_cluster_is_complete,
    json_fields::commands_print_the_fields_of_all_releases,
    status::hung_api_is_reported_and_node_commands_work_without_it,
    status::status_names_blocking_webhook_and_its_fix,
    status::status_names_missing_dns_service_and_its_fix,
    status::support_archive_contains_logs_but_no_secrets,
    node::serving_certificates_are_approved_for_own_names_only,
    control_plane::clients_lose_no_request_while_api_server_rolls_out_and_back,
    control_plane::clients_lose_no_request_while_etcd_gets_a_new_flag,
    certificates::renewed_certificates_are_used_without_restarts,
    upgrade::interrupted_upgrade_continues_and_is_undone_without_a_lost_request,
    edits::edits_are_kept_until_they_are_reverted_by_name,
    edits::saved_plan_is_refused_after_other_changes,
    edits::plan_lists_changed_node_files_and_missing_certificates,
    edits::configuration_in_the_cluster_can_be_edited,
    node::changed_kubelet_configuration_restarts_only_the_kubelet,
    drill::fatal_faults_are_refused,
    node::killed_units_restart_without_their_containers,
    node::killed_api_server_and_etcd_restart,
    repairs::status_names_the_command_that_repairs_each_workload,
    power_loss::bad_rollout_keeps_old_api_server_serving_and_survives_power_loss,
    certificates::cluster_resumes_after_its_certificates_expired,
];

/// Scenarios with their own clusters that measure no times, so that two of them run at a time. The longest come first.
const OWN_CLUSTER: Scenarios<fn()> = scenarios![
    joining::machine_joins_becomes_controller_and_is_removed,
    backup::cluster_returns_to_its_backup,
    home_server::node_is_a_machine_for_applications_and_loses_no_data,
    recovery::recover_restores_deleted_control_plane,
    host_network::only_the_configured_interface_reaches_the_cluster,
    firewall::bridged_cluster_passes_firewalls_and_their_reloads,
    firewall::cluster_on_the_host_network_opens_ports_and_survives_a_flush,
    firewall::preflight::closed_ports_are_found_and_the_printed_commands_open_them,
    interrupted_runs::second_run_is_refused_while_the_first_one_works,
];

/// Scenarios on the shared cluster of three controllers and three workers.
const SIX_NODES: Scenarios<stage::OnCluster> = scenarios![
    six_nodes::nodes::up_ends_when_all_configured_nodes_work,
    policies::new_pods_wait_for_the_rules_of_other_nodes,
    six_nodes::api_rollout::clients_lose_no_request_while_api_servers_roll_out,
    six_nodes::nodes::worker_is_added_drained_and_removed_when_dead,
    six_nodes::faults::partitioned_leader_accepts_no_writes,
    six_nodes::power_loss::all_nodes_recover_from_power_loss,
];

/// Scenarios with `machines`: containers that boot systemd and sshd.
const MACHINES: Scenarios<fn()> = scenarios![machines::laptop_manages_three_machines_that_lose_power];

// Scenarios that only `make soak` runs, or `--include-ignored`. The comments name cheaper tests of the same behaviour.

const ALONE_SOAK: Scenarios<fn()> = scenarios![
    // Unit tests of kayak-bundle export, import and damage a small bundle.
    bundle::exported_bundle_is_verified_and_imported,
    // `make unit` interrupts the same steps in `tests/simulator`, and `tests/local_driver` those of the driver.
    interrupted_runs::down_removes_everything_after_killed_runs,
    // `six_nodes::faults::partitioned_leader_…`, with IPv4.
    virtual_address::ipv6_virtual_address_moves_when_its_agent_or_node_ends,
    // `kayak-agent/src/network/load_balancer/health.rs` says when an instance may hang.
    pivot::busy_machine_restarts_no_component,
    // `kayak-engine/tests/simulator/slow_machine.rs`.
    pivot::slow_machine_needs_one_up_and_restarts_nothing,
    // `kayak-core/src/node/checkpoint/reserve.rs` says when room is reserved.
    power_loss::full_node_keeps_all_pods_after_a_power_loss,
    // `machines::laptop_manages_…` enables a cluster, and boots a machine.
    boot::enabled_cluster_starts_at_boot,
    // `joining::machine_joins_…` promotes a node in the same way, and the planner's tests have a promoted worker.
    promotion::workers_are_controllers_while_they_have_the_label,
    // `kayak-core/tests/planning/roles.rs`.
    promotion::controllers_are_workers_while_they_lack_the_label,
];

const ONE_NODE_SOAK: Scenarios<stage::OnCluster> = scenarios![
    // `kayak-core/tests/planning/one_node.rs`, and `recovery::recover_restores_…` for the command.
    repairs::deleted_node_is_registered_again,
    // `kayak-core/tests/checkpoints/user_pods.rs`, and unit tests in `kayak-agent/src/control_plane/checkpoint/user_pods`.
    checkpoints::marked_pods_run_without_an_api_and_cluster_recovers,
    // `kayak-core/src/policy/view/tests.rs` says whose permissions a checkpoint has.
    policies::checkpoints_are_isolated_without_an_api,
    // `control_plane::clients_lose_no_request_while_etcd_gets_a_new_flag` restarts the member in the same way.
    upgrade::etcd_gets_a_new_image_without_a_lost_request,
    // The scenarios of `make soak PART=upgrades` rehearse without a finding.
    upgrade::rehearsal_reports_what_the_api_server_cannot_read,
    // `status::hung_api_is_reported_and_node_commands_work_without_it`, and unit tests in `kayak-engine/src/health/status`.
    status::status_answers_although_a_node_hangs,
    // Unit tests in `kayak-engine/src/health/webhooks.rs`.
    status::cluster_starts_although_a_webhook_rejects_everything,
    // `repairs::status_names_the_command_that_repairs_each_workload`, and unit tests in `kayak-core/src/health/cause.rs`.
    repairs::revert_repairs_workloads_without_a_good_revision,
    // `power_loss::bad_rollout_…`, and unit tests in `kayak-agent/src/control_plane/checkpoint/store`.
    power_loss::node_recovers_with_damaged_files_and_without_control_plane_pods,
    // `kayak-engine/src/store/keystore/tests.rs` interrupts the rotation at every file.
    certificates::old_credentials_are_refused_after_all_keys_were_replaced,
];

const OWN_CLUSTER_SOAK: Scenarios<fn()> = scenarios![
    // `tests/simulator` changes every setting, and `control_plane::` and `node::` some on a real node.
    settings::settings_take_effect,
    // Unit tests in `kayak-core/src/node/disk.rs`, and in `disk.rs` and `volumes.rs` of kayak-agent.
    disks::full_disk_is_named_and_stops_no_control_plane,
    // `home_server::node_is_a_machine_…` ends pods in the same way, with `stop`.
    home_server::reboot_and_restore_end_pods_in_order,
    // `kayak-core/tests/planning` and `tests/simulator` change the setting.
    policies::setting_turns_enforcement_off_and_on,
    // `six_nodes::nodes::up_ends_…` checks the taint of controllers.
    settings::first_worker_strands_no_volume,
    // `edits::` changes objects and files of the shared cluster.
    edited_assets::start_applies_edited_assets_and_explains_a_failing_check,
    // `host_network` has IPv6 as its primary family.
    ip_families::ipv6_only_cluster_works,
    // `tests/simulator` interrupts every step.
    interrupted_runs::up_completes_after_being_killed_at_every_step,
    // `recovery::recover_restores_…` goes through a temporary control plane as well.
    recovery::temporary_control_plane_stays_until_the_next_up,
    // `joining::machine_joins_…` promotes a controller and removes it.
    joining::joined_controller_restarts_is_demoted_and_removed_when_dead,
    // `tests/simulator/recovery.rs`, and `kayak-core/tests/planning/recovery.rs`.
    joining::cluster_continues_without_a_lost_controller_that_had_joined,
    // `kayak-core/src/render/invitation/takeover.rs` renders the successor's cluster, and says which machine manages it.
    takeover::controllers_take_over_from_a_lost_first_machine,
    // `tests/simulator` moves one node.
    takeover::controllers_that_joined_move_to_other_addresses,
    // `joining` and `host_network` have both families, the latter with IPv6 first.
    ip_families::dual_stack_cluster_works_with_host_gw,
    ip_families::ipv6_can_be_the_primary_family,
    // `six_nodes::faults::partitioned_leader_…` moves an IPv4 address on a bridge.
    applications::addresses_of_services_are_announced_on_the_lan,
    // `pivot::second_up_changes_nothing` reads a configuration from standard input.
    terraform::module_creates_changes_and_removes_a_cluster,
    // Unit tests in `kayak-core/src/render/registry.rs` check the files of kubelet and containerd.
    registries::images_are_pulled_from_private_registry,
];

const SIX_NODES_SOAK: Scenarios<stage::OnCluster> = scenarios![
    // `six_nodes::faults::partitioned_leader_…` for the clients, and `etcd::real` of kayak-agent for the member.
    six_nodes::faults::clients_continue_when_a_controller_loses_its_disk,
    // `tests/simulator/recovery.rs`, `etcd::real` of kayak-agent, and `backup::cluster_returns_to_its_backup`.
    six_nodes::power_loss::recover_rebuilds_etcd_after_two_controllers_are_lost,
    // `node::killed_units_restart_without_their_containers` on one node.
    six_nodes::pods::pods_stay_connected_when_flannel_and_kubelet_restart,
    // `six_nodes::power_loss::all_nodes_…` restarts the same nodes, all at once.
    six_nodes::nodes::reboot_series_continues_after_interruption,
    // `load_balancer/tests` of kayak-agent have instances that fall silent.
    six_nodes::faults::clients_leave_a_hung_api_server_within_seconds,
    // Kubernetes' own behaviour, with kayak's intervals.
    six_nodes::faults::pods_of_lost_workers_move_to_the_last_one,
    // `six_nodes::power_loss::all_nodes_recover_from_power_loss`.
    six_nodes::power_loss::workers_that_boot_minutes_before_controllers_join,
    // `power_loss::bad_rollout_…` on one node.
    six_nodes::power_loss::bad_rollout_and_power_loss_leave_an_api_on_three_controllers,
    // `joining::machine_joins_…` adds a controller and removes it.
    six_nodes::nodes::controllers_are_removed_alive_and_dead_and_added_again,
];

/// On the same kind of cluster. Together with the faults, they would exceed the time of a part.
const SIX_NODE_CHANGES_SOAK: Scenarios<stage::OnCluster> = scenarios![
    // `control_plane::clients_lose_no_request_while_etcd_gets_a_new_flag` restarts the member in the same way.
    upgrade::etcd_gets_a_new_image_without_a_lost_request,
    // `tests/simulator` changes every setting, and the planner's tests have several nodes.
    six_nodes::settings::clients_are_answered_while_every_part_gets_new_settings,
    // The same on one node.
    control_plane::clients_lose_no_request_while_etcd_gets_a_new_flag,
    // `kayak-engine/src/store/keystore/tests.rs` interrupts the rotation at every file.
    certificates::old_credentials_are_refused_after_all_keys_were_replaced,
    // The same on one node.
    certificates::cluster_resumes_after_its_certificates_expired,
    // `upgrade::interrupted_upgrade_…` on one node, and `six_nodes::nodes::worker_is_added_…` for disruption budgets.
    upgrade::killed_upgrade_continues_within_disruption_budgets,
    // `tests/simulator` moves one node.
    six_nodes::settings::all_nodes_get_new_addresses,
];

/// They need Chromium, Prometheus, Helm and more. `workloads::claims_load_balancers_…` tests what is enabled by default.
const APPLICATIONS_SOAK: Scenarios<stage::OnCluster> = scenarios![
    applications::ingress_is_published_on_the_lan_only,
    applications::ingress_routes_by_the_specification_and_refuses_unknown_protections,
    applications::chart_with_webhook_and_ingress_controller_is_installed,
    applications::monitoring::prometheus_scrapes_all_components,
    applications::monitoring::collector_sends_the_logs_of_all_nodes,
    applications::dashboard::dashboard_shows_what_the_viewer_may_see,
    applications::autoscaler_follows_the_load,
    applications::users_log_in_with_single_sign_on,
    applications::database_survives_power_loss_and_a_move_to_another_disk,
    applications::disabled_parts_are_removed,
];

/// They need Docker, Podman and OpenTofu, or many minutes. `machines::laptop_manages_…` uses the same connections.
const MACHINES_SOAK: Scenarios<fn()> = scenarios![
    machines::logins_work_as_with_ssh,
    machines::each_machine_is_replaced_by_an_empty_one,
    machines::machines_on_their_own_network_let_others_join,
    machines::commands_treat_the_nodes_of_all_machines_alike,
    machines::terraform_example_manages_three_machines,
    machines::docker::docker_and_ssh_machines_form_one_cluster,
    machines::docker::driver_runs_a_cluster_in_the_local_engine,
    machines::docker::terraform_example_manages_a_docker_host,
];

const BACKUP_SOAK: Scenarios<fn()> = scenarios![
    // `backup::cluster_returns_to_its_backup` has one node, and `etcd::real` of kayak-agent three members.
    backup::three_controllers_are_restored_in_place_and_on_one_new_node,
    backup::benchmark::profiles_and_a_large_backup_are_measured,
];

/// They build two more versions of Kubernetes first.
const UPGRADES_SOAK: Scenarios<fn()> = scenarios![
    // `upgrade::interrupted_upgrade_…` changes one image.
    upgrade::one_node_gets_each_minor_version_and_returns,
    // The planner's tests have several nodes, and `tests/simulator` interrupts upgrades.
    upgrade::controllers_get_each_minor_version_and_return,
    // `kayak-core/src/render/invitation.rs` renders the member's manifest.
    upgrade::controller_that_joined_gets_a_new_image_of_etcd,
];

/// `policies::policies_apply_…` and `policies::new_pods_wait_…` are the cheaper tests.
const POLICIES_SOAK: Scenarios<fn()> = scenarios![
    policies::benchmark::costs_of_policies_are_measured,
    conformance::upstream_tests_of_network_policies_pass
];

/// They need the cross-built binary and bundle.
const ARM64_SOAK: Scenarios<fn()> =
    scenarios![vm::arm64::every_program_runs, vm::arm64::cluster_comes_up_and_serves_a_page];

/// Ordered by cost, so that most errors are found early.
fn stages() -> [Stage; 13] {
    [
        Stage::separate("alone", 1, ALONE, ALONE_SOAK),
        Stage::shared("one-node", pivot::bring_up, ONE_NODE, ONE_NODE_SOAK),
        Stage::separate("own-cluster", 2, OWN_CLUSTER, OWN_CLUSTER_SOAK),
        Stage::separate("machines", 1, MACHINES, MACHINES_SOAK),
        Stage::shared("six-nodes", six_nodes::bring_up, SIX_NODES, SIX_NODES_SOAK),
        Stage::shared("six-node-changes", six_nodes::bring_up, &[], SIX_NODE_CHANGES_SOAK),
        Stage::shared("applications", applications::bring_up, &[], APPLICATIONS_SOAK),
        Stage::separate("backup", 1, &[], BACKUP_SOAK),
        Stage::separate("upgrades", 1, &[], UPGRADES_SOAK),
        Stage::separate(
            "vm",
            1,
            &[],
            scenarios![vm::debian::stock_machine_serves_its_page_after_a_power_cut],
        ),
        Stage::separate("arm64", 1, &[], ARM64_SOAK),
        Stage::separate("policies", 1, &[], POLICIES_SOAK),
        Stage::separate("conformance", 1, &[], scenarios![conformance::upstream_conformance_tests_pass]),
    ]
}

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    if arguments.list {
        return stage::list(&arguments, stages());
    }
    leftovers::remove_all();
    inventory::remember();
    stage::run_all(&arguments, stages())
}
