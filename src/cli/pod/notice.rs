//! What a waiting pod tells the others, in the response to its readiness probe.
//!
//! A notice is a sentence for the operator, and then a token for the other pods. Pods of 0.5.0 have
//! no tokens. They look for parts of the sentences, so those cannot change until that release is no
//! longer supported.

use super::decision::Other;

const TOKEN_START: &str = " [pod: ";
/// The part of a sentence by which 0.5.0 knows a pod without data.
const NO_DATA: &str = "this pod has no data";
/// The page of a pod that lets a migration go on.
const MAY_CONTINUE: &str = "may continue";

/// What a pod without data says about itself.
#[derive(Clone, Copy, Debug)]
pub enum Notice<'a> {
    /// It waits for what the text names.
    NoData(&'a str),
    /// It would restore this source.
    WouldRestore(&'a str),
    /// It restores this source, or has done so.
    Restores(&'a str),
}

impl Notice<'_> {
    pub fn text(self) -> String {
        format!("{}{TOKEN_START}{}]", self.sentence(), self.token())
    }

    fn sentence(self) -> String {
        match self {
            Self::NoData(reason) => format!("{NO_DATA}, and {reason}"),
            Self::WouldRestore(source) => format!(
                "{NO_DATA}. It joins once the others have a quorum, or restores {source} once all \
                 say that they have no data either"
            ),
            Self::Restores(source) => format!("no pod has data, so {source} is restored"),
        }
    }

    /// It names the source, so that all pods restore the same.
    fn token(self) -> String {
        match self {
            Self::NoData(_) => "no-data".into(),
            Self::WouldRestore(source) => format!("would-restore {source}"),
            Self::Restores(source) => format!("restores {source}"),
        }
    }
}

/// Interprets another pod's page, for a pod that would restore `source`.
pub fn read(page: &str, source: Option<&str>) -> Other {
    let token =
        page.split_once(TOKEN_START).and_then(|(_, rest)| rest.trim_end().strip_suffix(']'));
    let says = |notice: Option<Notice<'_>>| match (notice, token) {
        (None, _) => false,
        (Some(notice), Some(token)) => token == notice.token(),
        (Some(notice), None) => page.contains(&notice.sentence()),
    };
    if says(source.map(Notice::WouldRestore)) {
        Other::WouldRestore
    } else if says(source.map(Notice::Restores)) {
        Other::Restores
    } else if token.map_or(page.contains(NO_DATA), |token| !token.starts_with("restores ")) {
        Other::NoData
    } else if page.contains(rusd_health::STARTING) || page == MAY_CONTINUE {
        Other::Starts
    } else {
        Other::Serves
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAITING_0_5: &str = "this pod has no data. It joins once the others have a quorum, or \
        restores /s/db-1 once all say that they have no data either";
    const AGREED_0_5: &str = "no pod has data, so /s/db-1 is restored";

    fn page(text: &str) -> String {
        format!("[-]linearizable_read failed: {}{text}", rusd_health::STARTING)
    }

    #[test]
    fn only_the_token_counts_where_there_is_one() {
        for (text, expected) in [
            (Notice::WouldRestore("/s/db-1").text(), Other::WouldRestore),
            (Notice::WouldRestore("/s/db-10").text(), Other::NoData),
            (Notice::Restores("/s/db-1").text(), Other::Restores),
            (Notice::Restores("/s/db-2").text(), Other::Starts),
            (Notice::NoData(AGREED_0_5).text(), Other::NoData),
            ("other words [pod: restores /s/db-1]".into(), Other::Restores),
            ("preparing the data".into(), Other::Starts),
        ] {
            assert_eq!(read(&page(&text), Some("/s/db-1")), expected, "{text}");
        }
        assert_eq!(read(&page(&Notice::WouldRestore("/s/db-1").text()), None), Other::NoData);
        assert_eq!(read("404 page not found", Some("/s/db-1")), Other::Serves);
    }

    #[test]
    fn pods_of_0_5_and_of_this_release_understand_each_other() {
        assert!(Notice::WouldRestore("/s/db-1").text().contains(WAITING_0_5));
        assert!(Notice::NoData("waits").text().contains("this pod has no data"));
        let agreed = Notice::Restores("/s/db-1").text();
        assert!(agreed.contains(AGREED_0_5) && !agreed.contains("this pod has no data"));
        assert_eq!(read(&page(WAITING_0_5), Some("/s/db-1")), Other::WouldRestore);
        assert_eq!(read(&page(AGREED_0_5), Some("/s/db-1")), Other::Restores);
        assert_eq!(read(&page(WAITING_0_5), Some("/s/db-2")), Other::NoData);
    }
}
