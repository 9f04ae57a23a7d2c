//! The web server of `kayak dashboard`. [`pages`] collects sections, `page.html` renders them, and `page.js` reloads them.

mod charts;
mod login;
mod pages;
mod viewer;

pub use viewer::Viewer;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use hyper::body::Incoming;
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, REFERRER_POLICY, SET_COOKIE,
    X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::health::status::{self, Report};
use minijinja::Environment;
use minijinja::value::Serde;
use serde_json::json;
use tokio::net::TcpListener;

use crate::error::CommandError;
use charts::History;
use login::{Access, Login};

const CONNECTIONS: usize = 256;
/// Logs and names come from pods, so the page runs only its own script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

pub struct Dashboard {
    title: String,
    viewer: Viewer,
    login: RefCell<Login>,
    history: RefCell<History>,
    /// `None` unless the cluster is on this machine.
    report: RefCell<Option<Report>>,
}

impl Dashboard {
    pub fn new(title: String, viewer: Viewer, address: SocketAddr) -> std::io::Result<Self> {
        Ok(Self {
            title,
            viewer,
            login: Login::new(address)?.into(),
            history: RefCell::default(),
            report: RefCell::default(),
        })
    }

    pub fn link(&self) -> String {
        self.login.borrow().link()
    }

    /// Serves until an error. `print` gets the next link when one was used.
    pub async fn serve(
        &self,
        listener: TcpListener,
        own: Option<&ClusterHandle>,
        print: &dyn Fn(&str),
    ) -> Result<(), CommandError> {
        let accepted = stream::repeat(()).then(|()| listener.accept());
        let connections = accepted.for_each_concurrent(CONNECTIONS, async |accepted| {
            let Ok((stream, from)) = accepted else {
                return tokio::time::sleep(Duration::from_secs(1)).await;
            };
            let service = service_fn(|request| async move {
                self.answer(&request, print).await.map_err(|error| error.line())
            });
            if let Err(error) = http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), service)
                .await
            {
                tracing::info!("the connection of {from} ended: {}", kayak_core::base::chain::chain(&error));
            }
        });
        let reports = own.map(status::watch).transpose()?;
        let reports = async {
            let mut reports = pin!(stream::iter(reports).flatten());
            while let Some(report) = reports.next().await {
                self.report.replace(Some(report));
            }
        };
        tokio::join!(connections, reports, charts::sample(&self.viewer, &self.history));
        Ok(())
    }

    async fn answer(
        &self,
        request: &Request<Incoming>,
        print: &dyn Fn(&str),
    ) -> Result<Response<String>, CommandError> {
        let response = Response::builder()
            .header(CONTENT_SECURITY_POLICY, POLICY)
            .header(CACHE_CONTROL, "no-store")
            .header(REFERRER_POLICY, "no-referrer")
            .header(X_CONTENT_TYPE_OPTIONS, "nosniff");
        let access = self.login.borrow_mut().check(request)?;
        let (response, kind, body) = match access {
            Access::Refused(reason) => (response.status(StatusCode::FORBIDDEN), "plain", reason.into()),
            Access::LoggedIn { cookie, home } => {
                print(&self.link());
                (
                    response.status(StatusCode::SEE_OTHER).header(SET_COOKIE, cookie).header(LOCATION, home),
                    "plain",
                    String::new(),
                )
            }
            Access::Granted("page.css") => (response, "css", include_str!("dashboard/page.css").into()),
            Access::Granted("page.js") => (response, "javascript", include_str!("dashboard/page.js").into()),
            Access::Granted(page) => match self
                .render(page, request.uri().query().unwrap_or_default())
                .await?
            {
                Some(html) => (response, "html", html),
                None => (response.status(StatusCode::NOT_FOUND), "plain", "There is no such page.".into()),
            },
        };
        Ok(response.header(CONTENT_TYPE, format!("text/{kind}; charset=utf-8")).body(body)?)
    }

    async fn render(&self, page: &str, query: &str) -> Result<Option<String>, CommandError> {
        let sees_all = self.viewer.sees_all().await;
        let Some(query) = pages::Query::parse(query, self.viewer.namespace()) else { return Ok(None) };
        let (viewer, history) = (&self.viewer, &self.history);
        let sections = match page {
            "" => {
                let report = self.report.borrow().clone().filter(|_| sees_all);
                pages::cluster(viewer, history, report).await
            }
            "workloads" => pages::workloads(viewer, &query).await,
            "events" => vec![pages::events(viewer, &query).await],
            "pod" if !query.name.is_empty() => pages::pod(viewer, history, &query).await,
            _ => return Ok(None),
        };
        let context = json!({ "title": self.title, "page": page, "query": query, "sections": sections });
        // The extension turns escaping on.
        Ok(Some(Environment::new().render_named_str(
            "page.html",
            include_str!("dashboard/page.html"),
            Serde(context),
        )?))
    }
}
