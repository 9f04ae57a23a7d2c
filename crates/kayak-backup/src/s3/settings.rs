//! Validates the settings of the client of S3. The library panics on values that fit into no URL or header.

use object_store::ClientConfigKey;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use url::Url;

use super::credentials::CredentialsError;

const LONGEST_ENDPOINT: usize = 1024;
const LONGEST_NAME: usize = 255;

pub(super) fn builder(
    bucket: &str,
    settings: Vec<(Key, String)>,
) -> Result<AmazonS3Builder, CredentialsError> {
    let mut builder = AmazonS3Builder::new();
    for (key, value) in settings {
        if !is_valid(key, &value) {
            return Err(CredentialsError::Value(key.as_ref().to_uppercase()));
        }
        builder = builder.with_config(key, value);
    }
    // Otherwise the library would ask the metadata service of EC2.
    if [Key::AccessKeyId, Key::SecretAccessKey].iter().any(|key| builder.get_config_value(key).is_none()) {
        return Err(CredentialsError::NoKeys);
    }
    let builder = builder.with_bucket_name(bucket);
    let Some(text) = builder.get_config_value(&Key::S3Endpoint).or(builder.get_config_value(&Key::Endpoint))
    else {
        return Ok(builder);
    };
    let mut url = endpoint(&text).ok_or(CredentialsError::Endpoint)?;
    if url.starts_with("http://") && !is_on(&builder, Key::Client(ClientConfigKey::AllowHttp)) {
        return Err(CredentialsError::PlainHttp);
    }
    // Cloudflare's dashboard shows the URL with the bucket, and the library would add the bucket again.
    if !is_on(&builder, Key::VirtualHostedStyleRequest)
        && let Some(server) = url.strip_suffix(&format!("/{bucket}")).filter(|rest| !rest.ends_with('/'))
    {
        url.truncate(server.len());
    }
    Ok(builder.with_config(Key::S3Endpoint, url))
}

/// Whether a text can be the name of a bucket or a region. Both may become part of a host name.
pub(super) fn is_name(text: &str) -> bool {
    text.len() <= LONGEST_NAME
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        && Url::parse(&format!("https://{text}.example")).is_ok()
}

fn is_valid(key: Key, value: &str) -> bool {
    match key {
        Key::Region | Key::DefaultRegion => is_name(value),
        Key::AccessKeyId | Key::Token => value.bytes().all(|byte| byte.is_ascii_graphic()),
        Key::Client(ClientConfigKey::ProxyCaCertificate) => true,
        _ => !value.contains(char::is_control),
    }
}

fn is_on(builder: &AmazonS3Builder, key: Key) -> bool {
    let value = builder.get_config_value(&key).unwrap_or_default().to_lowercase();
    ["1", "true", "on", "yes", "y"].contains(&value.as_str())
}

/// Returns the URL without a final slash. Providers often show their endpoints without a scheme.
fn endpoint(text: &str) -> Option<String> {
    let url =
        if text.contains("://") { Url::parse(text) } else { Url::parse(&format!("https://{text}")) }.ok()?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~:/".contains(&byte);
    let is_host = url.domain().is_none_or(|name| name.bytes().all(is_plain));
    let whole = format!("{}{}", url.origin().ascii_serialization(), url.path());
    let is_url =
        matches!(url.scheme(), "http" | "https") && whole == url.as_str() && whole.len() <= LONGEST_ENDPOINT;
    (is_url && is_host && url.path().bytes().all(is_plain)).then(|| whole.trim_end_matches('/').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(key: Key, value: &str) -> Result<AmazonS3Builder, CredentialsError> {
        let settings = [(Key::AccessKeyId, "id"), (Key::SecretAccessKey, "secret"), (key, value)];
        builder("nas", settings.map(|(key, value)| (key, value.to_owned())).into())
    }

    #[test]
    fn endpoints_are_taken_as_providers_show_them() {
        for (written, url) in [
            ("s3.example.com", "https://s3.example.com"),
            ("localhost:9000", "https://localhost:9000"),
            ("HTTPS://[2001:db8::1]:9000/", "https://[2001:db8::1]:9000"),
            ("https://account.example.com/nas", "https://account.example.com"),
            ("https://example.com/storage/v1/s3", "https://example.com/storage/v1/s3"),
            ("https://nas", "https://nas"),
        ] {
            assert_eq!(
                with(Key::Endpoint, written).unwrap().get_config_value(&Key::S3Endpoint).unwrap(),
                url
            );
        }
    }

    #[test]
    fn values_that_fit_into_no_request_are_refused() {
        for written in
            ["https://", "s3://nas", "a b", "https://a{b", "https://u:p@nas", "nas/?a", "nas:port", "/"]
        {
            assert_eq!(with(Key::Endpoint, written).err(), Some(CredentialsError::Endpoint), "{written}");
        }
        assert_eq!(with(Key::Endpoint, "http://nas").err(), Some(CredentialsError::PlainHttp));
        for (key, value) in [
            (Key::Region, "eu west"),
            (Key::Region, "eu/west"),
            (Key::AccessKeyId, "a\0"),
            (Key::Token, "\x7f"),
        ] {
            assert!(matches!(with(key, value), Err(CredentialsError::Value(_))), "{value}");
        }
    }
}
