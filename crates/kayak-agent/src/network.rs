//! The parts that connect the node, its pods and its Services.

pub(crate) mod address;
pub(crate) mod api_address;
mod conntrack;
pub(crate) mod load_balancer;
pub(crate) mod nat_exemption;
mod nftables;
pub(crate) mod pod_network;
pub(crate) mod policies;
pub(crate) mod services;
pub(crate) mod vip;
