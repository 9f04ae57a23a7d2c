//! Decides who may see the dashboard. Every user of the machine can connect to loopback, and so can every site in a browser.

use std::io;
use std::net::SocketAddr;

use hyper::header::{COOKIE, HOST, ORIGIN};
use hyper::{Method, Request};
use kayak_core::object::{digest, hex};
use rustix::rand::{GetRandomFlags, getrandom};

pub(super) struct Login {
    /// As browsers write it.
    host: String,
    /// The secret of the next link.
    token: String,
    session: String,
    /// The secret prefix of all pages. Browsers send a cookie to all ports of a host, but only below its path.
    home: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Access<'a> {
    Refused(&'static str),
    LoggedIn {
        cookie: String,
        home: String,
    },
    /// With the path below the prefix.
    Granted(&'a str),
}

fn secret() -> io::Result<String> {
    let mut bytes = [0; 16];
    getrandom(&mut bytes, GetRandomFlags::empty())?;
    Ok(hex(&bytes))
}

/// The time of the comparison reveals nothing about the secret.
fn is_secret(given: Option<&str>, secret: &str) -> bool {
    given.is_some_and(|given| digest(given.as_bytes()) == digest(secret.as_bytes()))
}

impl Login {
    pub(super) fn new(address: SocketAddr) -> io::Result<Self> {
        let host = address.to_string().trim_end_matches(":80").to_owned();
        Ok(Self { host, token: secret()?, session: secret()?, home: format!("/{}/", secret()?) })
    }

    pub(super) fn link(&self) -> String {
        format!("http://{}/login/{}", self.host, self.token)
    }

    pub(super) fn check<'a, B>(&mut self, request: &'a Request<B>) -> io::Result<Access<'a>> {
        let header =
            |name| request.headers().get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
        let is_own = header(HOST).is_some_and(|host| host == self.host)
            && header(ORIGIN).is_none_or(|origin| origin == format!("http://{}", self.host));
        if !is_own || request.method() != Method::GET {
            return Ok(Access::Refused(
                "The dashboard answers only its own pages, at the address that `kayak dashboard` printed.",
            ));
        }
        let path = request.uri().path();
        if is_secret(path.strip_prefix("/login/"), &self.token) {
            self.token = secret()?;
            let cookie = format!("kayak={}; Path={}; HttpOnly; SameSite=Lax", self.session, self.home);
            return Ok(Access::LoggedIn { cookie, home: self.home.clone() });
        }
        let has_session = header(COOKIE)
            .unwrap_or_default()
            .split("; ")
            .any(|it| is_secret(it.strip_prefix("kayak="), &self.session));
        Ok(match has_session.then(|| path.strip_prefix(&self.home)).flatten() {
            Some(page) => Access::Granted(page),
            None => {
                Access::Refused("Each link works once. Open the last one that `kayak dashboard` printed.")
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: (&str, &str) = ("host", "127.0.0.1:8001");

    fn request(path: &str, headers: &[(&str, &str)]) -> Request<()> {
        headers
            .iter()
            .fold(Request::get(path), |request, (name, value)| request.header(*name, *value))
            .body(())
            .unwrap()
    }

    #[test]
    fn link_works_once_and_the_session_only_for_own_pages() {
        let mut login = Login::new(OWN.1.parse().unwrap()).unwrap();
        let link = request(&login.link(), &[OWN]);
        let Access::LoggedIn { cookie, home } = login.check(&link).unwrap() else { panic!("refused") };
        let cookie = ("cookie", cookie.split(';').next().unwrap());
        assert_eq!(
            login.check(&request(&format!("{home}pod"), &[OWN, cookie])).unwrap(),
            Access::Granted("pod")
        );
        for refused in [
            link,
            request("/", &[OWN, cookie]),
            request(&home, &[OWN]),
            request(&home, &[OWN, ("cookie", "kayak=")]),
            request(&home, &[("host", "evil.example:8001"), cookie]),
            request(&home, &[OWN, cookie, ("origin", "http://127.0.0.1:8002")]),
        ] {
            assert!(matches!(login.check(&refused).unwrap(), Access::Refused(_)), "{refused:?}");
        }
    }
}
