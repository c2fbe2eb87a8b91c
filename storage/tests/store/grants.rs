//! Differential test of roles and permissions against recorded results of etcd's auth store.
//! `tools/authrules` records them and documents the format. `AUTHRULES` names another result file,
//! from another seed or with more steps.

use rusd_storage::auth::Permissions;
use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::*;
use rusd_testkit::store::{Member, bytes};

const KEYS: [&str; 7] = ["0", "a", "a0", "ab", "b", "c", "d"];
const ENDS: [&str; 9] = ["-", "0", "a", "ab", "b", "ba", "c", "d", "e"];

fn raw(word: &str) -> String {
    if word == "-" { String::new() } else { word.replace('0', "\0") }
}

fn word(raw: &[u8]) -> String {
    if raw.is_empty() { "-".into() } else { String::from_utf8_lossy(raw).replace('\0', "0") }
}

/// The results of all permission checks, four per digit.
fn answers(may: &Permissions) -> String {
    let ranges = KEYS.iter().flat_map(|key| ENDS.map(|end| (raw(key), raw(end))));
    let bits = ranges.flat_map(|(key, end)| {
        let (key, end) = (key.as_bytes(), end.as_bytes());
        [may.may_read(key, end), may.may_write(key, end)]
    });
    let digit = |bits: &[bool]| bits.iter().fold(0, |digit, bit| digit * 2 + u32::from(*bit));
    bits.collect::<Vec<_>>()
        .chunks(4)
        .map(|bits| char::from_digit(digit(bits), 16).expect("four bits"))
        .collect()
}

#[tokio::test]
async fn a_grant_makes_of_a_role_what_it_makes_in_etcd() {
    let other = std::env::var("AUTHRULES")
        .ok()
        .map(|path| std::fs::read_to_string(path).expect("a file of answers"));
    let expected_text = other.as_deref().unwrap_or(include_str!("grants.txt"));
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = Member::open(directory.path());
    let user = || "u".to_owned();
    member
        .apply(Kind::UserAdd(UserAdd { name: user(), no_password: true, ..UserAdd::default() }))
        .await
        .expect("auth is off");
    for role in ["r", "s"] {
        member.apply(Kind::RoleAdd(RoleAdd { name: role.into() })).await.expect("auth is off");
        member
            .apply(Kind::UserGrantRole(UserGrantRole { user: user(), role: role.into() }))
            .await
            .expect("auth is off");
    }
    for (number, line) in expected_text.lines().enumerate() {
        let words: Vec<&str> = line.split(' ').collect();
        let role = words[1].to_owned();
        if words[0] == "role" {
            let auth = member.opened.state.auth();
            let permissions = auth.role(&role).expect("added").iter();
            let shown = permissions.map(|permission| {
                format!(
                    "{},{},{}",
                    word(&permission.key),
                    word(&permission.range_end),
                    permission.kind
                )
            });
            assert_eq!(shown.collect::<Vec<_>>(), words[2..], "line {}", number + 1);
            continue;
        }
        let (key, range_end) = (bytes(&raw(words[2])), bytes(&raw(words[3])));
        let command = match words[0] {
            "grant" => {
                let permission =
                    Some(Permission { kind: words[4].parse().expect("a kind"), key, range_end });
                Kind::RoleAddPermission(RoleGrantPermission { name: role, permission })
            }
            _ => Kind::RoleRevokePermission(RoleRevokePermission { role, key, range_end }),
        };
        let is_done = member.apply(command).await.is_ok();
        let may = member.opened.state.auth().permissions("u").expect("a user");
        let [.., done, expected] = words[..] else { panic!("line {} is short", number + 1) };
        assert_eq!(
            (is_done.to_string().as_str(), answers(&may).as_str()),
            (done, expected),
            "line {}: {line}",
            number + 1
        );
    }
}
