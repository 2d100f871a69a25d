//! Posts to an operator's URL over HTTP or HTTPS, for failover hooks and sinks.

use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, ClientBuilder, Identity, Response, Url};

use crate::os::{self, http_error};

const REDIRECTS_MAX: usize = 5;

/// A client for one URL.
pub struct WebhookClient {
    client: Client,
    url: Url,
}

pub struct Options {
    /// For a whole request.
    pub timeout: Duration,
    pub connect_timeout: Option<Duration>,
    /// Whether to follow the redirects that repeat the POST. Others are never followed.
    pub follows_redirects: bool,
    /// Replaces the system's CA certificates.
    pub ca: Option<Vec<Certificate>>,
    /// The client certificate.
    pub identity: Option<Identity>,
}

/// Why there is no response. The text omits the URL, which often contains a token.
#[derive(Debug, thiserror::Error)]
pub enum WebhookError {
    #[error("{}", http_error::describe(.0))]
    Http(reqwest::Error),
    #[error("the node is shutting down")]
    ShuttingDown,
}

impl From<reqwest::Error> for WebhookError {
    fn from(error: reqwest::Error) -> WebhookError {
        WebhookError::Http(error.without_url())
    }
}

impl WebhookClient {
    /// Loads the CA certificates. It does not connect.
    pub async fn new(url: Url, options: Options) -> Result<WebhookClient, WebhookError> {
        let is_https = url.scheme() == "https";
        let built = os::blocking(move || options.build(is_https)).await;
        let client = built.ok_or(WebhookError::ShuttingDown)??;
        Ok(WebhookClient { client, url })
    }

    /// Returns the part of the URL that is not secret.
    pub fn origin(&self) -> String {
        self.url.origin().ascii_serialization()
    }

    /// Returns the response, whatever its status.
    pub async fn post(
        &self,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<Response, WebhookError> {
        self.call_below(&[], headers, Some(body)).await
    }

    /// Like [`Self::post`], with these segments appended to the URL's path. Without a body, it is a `GET`.
    pub async fn call_below(
        &self,
        segments: &[&str],
        headers: &[(&str, &str)],
        body: Option<Vec<u8>>,
    ) -> Result<Response, WebhookError> {
        let mut url = self.url.clone();
        if !segments.is_empty()
            && let Ok(mut path) = url.path_segments_mut()
        {
            path.pop_if_empty().extend(segments);
        }
        let mut request = match body {
            Some(body) => self.client.post(url).body(body),
            None => self.client.get(url),
        };
        for &(name, value) in headers {
            request = request.header(name, value);
        }
        Ok(os::send_http(request).await?)
    }
}

impl Options {
    fn build(&self, is_https: bool) -> reqwest::Result<Client> {
        let builder = || self.builder().https_only(is_https);
        // Plain HTTP has to work on a host that has no CA certificates.
        let without_ca = || builder().tls_certs_only([]).build();
        match &self.ca {
            Some(ca) => builder().tls_certs_only(ca.clone()).build(),
            None if is_https => os::https_client(builder()),
            None if self.follows_redirects => builder().build().or_else(|_| without_ca()),
            None => without_ca(),
        }
    }

    fn builder(&self) -> ClientBuilder {
        let policy = if self.follows_redirects {
            redirects()
        } else {
            Policy::none()
        };
        let mut builder = Client::builder()
            .timeout(self.timeout)
            .referer(false)
            .redirect(policy);
        if let Some(timeout) = self.connect_timeout {
            builder = builder.connect_timeout(timeout);
        }
        if let Some(identity) = &self.identity {
            builder = builder.identity(identity.clone());
        }
        builder
    }
}

fn redirects() -> Policy {
    Policy::custom(|attempt| {
        let repeats_post = matches!(attempt.status().as_u16(), 307 | 308);
        if repeats_post && attempt.previous().len() <= REDIRECTS_MAX {
            attempt.follow()
        } else {
            attempt.stop()
        }
    })
}
