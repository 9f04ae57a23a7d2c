//! The programs inside a node: init, the agent, and the entry points of control-plane containers.

mod address;
pub mod agent;
mod api_address;
mod approver;
mod backups;
mod certificates;
mod checkpoint;
mod cluster;
mod command;
mod content;
mod controllers;
mod databases;
mod descriptor;
mod disk;
mod dns;
pub mod etcd;
mod exec;
mod files;
mod http_client;
mod https_server;
mod images;
pub mod init;
pub mod inspect;
pub mod instance;
mod kubelet_state;
mod leases;
mod load_balancer;
pub mod look;
pub mod member;
mod metrics;
mod mirror;
mod nat_exemption;
mod netlink;
mod pod_network;
pub mod pods;
mod prepare;
pub mod probe;
mod probes;
pub mod programs;
mod raw;
mod registration;
mod remote_members;
mod replicas;
mod role;
mod runtime;
mod services;
mod settings;
mod shared_secrets;
pub mod sockets;
mod starvation;
pub mod status;
mod supervise;
mod tail;
mod tasks;
mod tls;
mod vip;
pub mod volumes;
mod wait;

#[cfg(fuzzing)]
pub use checkpoint::decode;

#[cfg(test)]
mod testing;
