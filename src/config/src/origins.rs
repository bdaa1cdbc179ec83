//! The value of `--cors`.

use crate::raw::FlagError;
use crate::url::Url;

/// The origins of web pages, other than the member's own, that may send requests to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origins {
    /// Every origin.
    All,
    /// Only these origins. The list is empty by default.
    Listed(Vec<Url>),
}

impl Origins {
    /// Parses `*`, or a possibly empty list of URLs. As in an `Origin` header, a URL may omit the
    /// default port of its scheme.
    pub(crate) fn parse(text: &str) -> Result<Origins, FlagError> {
        match text {
            "*" => return Ok(Origins::All),
            "" => return Ok(Origins::Listed(Vec::new())),
            _ => {}
        }

        let mut urls = Vec::new();
        for origin in text.split(',').map(str::trim) {
            let port = if origin.starts_with("https:") { 443 } else { 80 };
            let url = Url::parse(origin)
                .or_else(|error| Url::parse(&format!("{origin}:{port}")).map_err(|_| error));
            urls.push(url.map_err(|error| FlagError::Urls { flag: "cors", error })?);
        }
        Ok(Origins::Listed(urls))
    }
}
