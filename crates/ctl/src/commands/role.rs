//! Role-based access control: the `role` commands.

use crate::Invocation;
use crate::args::{Arg, text};
use crate::client::{Client, method, prefix_end};
use crate::exit::{BAD_ARGS, Outcome, fail};
use crate::pb::authpb::{Permission, permission::Type};
use crate::pb::{
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse,
};
use crate::print::{Fields, OutputBuffer, Printer, shown_name};
use rusd_gocompat::quote;

/// The `range_end` that extends to the last key.
const UNBOUNDED_END: &[u8] = b"\0";

pub async fn add(mut call: Invocation) -> Outcome {
    call.expect_args(1, "role add command requires role name as its argument")?;
    let name = call.arg(0);
    let (client, printer, _) = call.connect().await?;
    let response: AuthRoleAddResponse =
        client.call(method::ROLE_ADD, AuthRoleAddRequest { name: name.clone() }, None).await?;
    let simple = |text: &mut OutputBuffer| text.line(format!("Role {name} created"));
    printer.show(&response, simple, |fields| fields.header(response.header.as_ref()))
}

pub async fn delete(mut call: Invocation) -> Outcome {
    call.expect_args(1, "role delete command requires role name as its argument")?;
    let role = call.arg(0);
    let (client, printer, _) = call.connect().await?;
    let response: AuthRoleDeleteResponse = client
        .call(method::ROLE_DELETE, AuthRoleDeleteRequest { role: role.clone() }, None)
        .await?;
    let simple = |text: &mut OutputBuffer| text.line(format!("Role {role} deleted"));
    printer.show(&response, simple, |fields| fields.header(response.header.as_ref()))
}

pub async fn get(mut call: Invocation) -> Outcome {
    call.expect_args(1, "role get command requires role name as its argument")?;
    let (client, printer, _) = call.connect().await?;
    print(&client, printer, &call.arg(0)).await
}

/// Fetches a role and prints its permissions.
pub async fn print(client: &Client, printer: Printer, role: &str) -> Outcome {
    let response: AuthRoleGetResponse =
        client.call(method::ROLE_GET, AuthRoleGetRequest { role: role.to_owned() }, None).await?;
    let simple = |text: &mut OutputBuffer| {
        text.line(format!("Role {role}"));
        let everything = role == "root" && response.perm.is_empty();
        for (title, allowed) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
            text.line(title);
            if everything {
                text.line("\t[, <open ended>");
            }
            let fitting = response
                .perm
                .iter()
                .filter(|permission| [allowed, Type::Readwrite].contains(&permission.perm_type()));
            fitting.for_each(|permission| describe(permission, text));
        }
    };
    let fields = |fields: &mut Fields| {
        fields.header(response.header.as_ref());
        for permission in &response.perm {
            // etcdctl prints two spaces for this field only.
            fields.field("PermType", format!(" {}", permission.perm_type().as_str_name()));
            fields.quoted("Key", &permission.key);
            fields.quoted("RangeEnd", &permission.range_end);
        }
    };
    printer.show(&response, simple, fields)
}

fn describe(Permission { key, range_end, .. }: &Permission, text: &mut OutputBuffer) {
    text.add("\t");
    if range_end.is_empty() {
        return text.line(key);
    }
    text.add("[");
    text.add(key);
    text.add(", ");
    if range_end == UNBOUNDED_END {
        text.add("<open ended>");
    } else {
        text.add(range_end);
        text.add(")");
    }
    if !key.is_empty() && prefix_end(key) == *range_end {
        text.add(" (prefix ");
        text.add(key);
        text.add(")");
    }
    text.line("");
}

pub async fn list(mut call: Invocation) -> Outcome {
    call.expect_args(0, "role list command requires no arguments")?;
    let (client, printer, _) = call.connect().await?;
    let response: AuthRoleListResponse =
        client.call(method::ROLE_LIST, AuthRoleListRequest {}, None).await?;
    let fields = |fields: &mut Fields| {
        fields.header(response.header.as_ref());
        let roles: String =
            response.roles.iter().map(|role| format!(" {}", quote(role.as_bytes()))).collect();
        fields.text.line(format!("\"Roles\" :{roles}"));
    };
    printer.show(
        &response,
        |text| response.roles.iter().for_each(|role| text.line(shown_name(role))),
        fields,
    )
}

pub async fn grant(mut call: Invocation) -> Outcome {
    if call.args.len() < 3 {
        return fail(
            BAD_ARGS,
            "role grant command requires role name, permission type, and key [endkey] as its \
             argument",
        );
    }
    let Some(kind) = Type::from_str_name(&call.arg(1).to_uppercase()) else {
        return fail(BAD_ARGS, format!("invalid permission type: {}", call.arg(1)));
    };
    let (key, range_end) = range(&call, &call.args[2..])?;
    let (client, printer, _) = call.connect().await?;
    let (name, perm) = (call.arg(0), Some(Permission { perm_type: kind.into(), key, range_end }));
    let request = AuthRoleGrantPermissionRequest { name: name.clone(), perm };
    let response: AuthRoleGrantPermissionResponse =
        client.call(method::ROLE_GRANT_PERMISSION, request, None).await?;
    let simple = |text: &mut OutputBuffer| text.line(format!("Role {name} updated"));
    printer.show(&response, simple, |fields| fields.header(response.header.as_ref()))
}

pub async fn revoke(mut call: Invocation) -> Outcome {
    if call.args.len() < 2 {
        return fail(
            BAD_ARGS,
            "role revoke-permission command requires role name and key [endkey] as its argument",
        );
    }
    let (key, range_end) = range(&call, &call.args[1..])?;
    let (client, printer, _) = call.connect().await?;
    let (role, shown) = (call.arg(0), call.arg(1));
    let request =
        AuthRoleRevokePermissionRequest { role: role.clone(), key, range_end: range_end.clone() };
    let response: AuthRoleRevokePermissionResponse =
        client.call(method::ROLE_REVOKE_PERMISSION, request, None).await?;
    let what = match &range_end[..] {
        b"" => format!("key {shown}"),
        UNBOUNDED_END => format!("range [{shown}, <open ended>"),
        end => format!("range [{shown}, {})", text(end)),
    };
    let simple = |text: &mut OutputBuffer| {
        text.line(format!("Permission of {what} is revoked from role {role}"))
    };
    printer.show(&response, simple, |fields| fields.header(response.header.as_ref()))
}

/// Parses a key with an optional range end, or with `--prefix` or `--from-key`. An empty key means
/// the first key.
fn range(call: &Invocation, args: &[Arg]) -> Outcome<(Arg, Arg)> {
    let (prefix, from_key) = (call.flags.bool("prefix"), call.flags.bool("from-key"));
    let key = args[0].clone();
    let end = match args.get(1) {
        _ if key.is_empty() && !(prefix && from_key) => {
            return Ok((
                UNBOUNDED_END.to_vec(),
                if prefix || from_key { UNBOUNDED_END.to_vec() } else { Arg::new() },
            ));
        }
        Some(_) if !key.is_empty() && prefix => {
            return fail(BAD_ARGS, "unexpected endkey argument with --prefix flag");
        }
        Some(_) if !key.is_empty() && from_key => {
            return fail(BAD_ARGS, "unexpected endkey argument with --from-key flag");
        }
        _ if prefix && from_key => {
            return fail(BAD_ARGS, "--from-key and --prefix flags are mutually exclusive");
        }
        Some(end) => end.clone(),
        None if prefix => prefix_end(&key),
        None if from_key => UNBOUNDED_END.to_vec(),
        None => Arg::new(),
    };
    Ok((key, end))
}
