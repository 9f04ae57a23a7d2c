//! Makes the S3 client resolve names as the machine does.

use std::sync::Arc;

use object_store::ClientOptions;
use object_store::client::{DnsFuture, DnsResolver, HttpClient, HttpConnector, ReqwestConnector};

/// Not `with_client_options`, which would replace the options from the credentials file.
#[derive(Debug)]
pub(crate) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        ReqwestConnector::default().connect(&options.clone().with_dns_resolver(Arc::new(Self)))
    }
}

impl DnsResolver for Connector {
    fn resolve(&self, host: &str) -> DnsFuture {
        let host = host.to_owned();
        Box::pin(async move { Ok(kayak_resolver::resolve(&host).await?) })
    }
}
