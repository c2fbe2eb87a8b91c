//! Authentication and user management: the `auth` and `user` commands.

use super::role;
use crate::Invocation;
use crate::client::{ROOT_ROLE_NOT_GRANTED, method};
use crate::exit::{BAD_ARGS, Outcome, fail};
use crate::pb::authpb::UserAddOptions;
use crate::pb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthStatusRequest, AuthStatusResponse,
    AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse,
};
use crate::print::{OutputBuffer, shown_name, stdout};
use crate::settings::prompt_password;
use std::io::BufRead;

pub async fn status(mut call: Invocation) -> Outcome {
    call.expect_args(0, "auth status command does not accept any arguments")?;
    let (client, printer, deadline) = call.connect().await?;
    let response: AuthStatusResponse =
        client.call(method::AUTH_STATUS, AuthStatusRequest {}, deadline).await?;
    let simple = format!(
        "Authentication Status: {}\nAuthRevision: {}",
        response.enabled, response.auth_revision
    );
    printer.show_without_fields(&response, |text| text.line(simple))
}

/// Grants the `root` role to the `root` user first, if only that is missing.
pub async fn enable(mut call: Invocation) -> Outcome {
    call.expect_args(0, "auth enable command does not accept any arguments")?;
    let (client, _, deadline) = call.connect().await?;
    let enable = || {
        client.call::<_, AuthEnableResponse>(method::AUTH_ENABLE, AuthEnableRequest {}, deadline)
    };
    match enable().await {
        Err(failure) if failure.is(ROOT_ROLE_NOT_GRANTED) => {
            let root = || "root".to_owned();
            let _: AuthRoleAddResponse = client
                .call(method::ROLE_ADD, AuthRoleAddRequest { name: root() }, deadline)
                .await?;
            let request = AuthUserGrantRoleRequest { user: root(), role: root() };
            let _: AuthUserGrantRoleResponse =
                client.call(method::USER_GRANT_ROLE, request, deadline).await?;
            enable().await?;
        }
        outcome => {
            outcome?;
        }
    }
    stdout(b"Authentication Enabled\n");
    Ok(())
}

pub async fn disable(mut call: Invocation) -> Outcome {
    call.expect_args(0, "auth disable command does not accept any arguments")?;
    let (client, _, deadline) = call.connect().await?;
    let _: AuthDisableResponse =
        client.call(method::AUTH_DISABLE, AuthDisableRequest {}, deadline).await?;
    stdout(b"Authentication Disabled\n");
    Ok(())
}

/// Prompts twice for the password, or reads the first word of stdin.
fn password(call: &Invocation, user: &str) -> Outcome<String> {
    if !call.flags.bool("interactive") {
        let mut line = String::new();
        let _ = std::io::stdin().lock().read_line(&mut line);
        return Ok(line.split_whitespace().next().unwrap_or_default().to_owned());
    }
    let ask = |prompt: String| {
        prompt_password(&prompt)
            .or_else(|error| fail(BAD_ARGS, format!("failed to ask password: {error}")))
    };
    let password = ask(format!("Password of {user}: "))?;
    if password.is_empty() {
        return fail(BAD_ARGS, "empty password");
    }
    if password != ask(format!("Type password of {user} again for confirmation: "))? {
        return fail(BAD_ARGS, "given passwords are different");
    }
    Ok(password)
}

pub async fn add_user(mut call: Invocation) -> Outcome {
    call.expect_args(1, "user add command requires user name as its argument")?;
    let (arg, given, no_password) =
        (call.arg(0), call.flags.text("new-user-password"), call.flags.bool("no-password"));
    let (name, password) = match arg.split_once(':') {
        _ if no_password => (arg, String::new()),
        _ if !given.is_empty() => (arg, given),
        Some(("", _)) => return fail(BAD_ARGS, "empty user name is not allowed"),
        Some((name, password)) => (name.to_owned(), password.to_owned()),
        None => {
            let password = password(&call, &arg)?;
            (arg, password)
        }
    };
    let (client, printer, _) = call.connect().await?;
    let options = Some(UserAddOptions { no_password });
    let request = AuthUserAddRequest {
        name: name.clone(),
        password,
        options,
        ..AuthUserAddRequest::default()
    };
    let response: AuthUserAddResponse = client.call(method::USER_ADD, request, None).await?;
    let simple = |text: &mut OutputBuffer| text.line(format!("User {name} created"));
    printer.show(&response, simple, |fields| fields.header(response.header.as_ref()))
}

pub async fn delete_user(mut call: Invocation) -> Outcome {
    call.expect_args(1, "user delete command requires user name as its argument")?;
    let name = call.arg(0);
    let (client, printer, _) = call.connect().await?;
    let response: AuthUserDeleteResponse = client
        .call(method::USER_DELETE, AuthUserDeleteRequest { name: name.clone() }, None)
        .await?;
    let simple = |text: &mut OutputBuffer| text.line(format!("User {name} deleted"));
    printer.show(&response, simple, |fields| fields.header(response.header.as_ref()))
}

pub async fn get_user(mut call: Invocation) -> Outcome {
    call.expect_args(1, "user get command requires user name as its argument")?;
    let name = call.arg(0);
    let (client, printer, _) = call.connect().await?;
    let response: AuthUserGetResponse =
        client.call(method::USER_GET, AuthUserGetRequest { name: name.clone() }, None).await?;
    if !call.flags.bool("detail") {
        let roles: String =
            response.roles.iter().map(|role| format!(" {}", shown_name(role))).collect();
        return printer.show_without_fields(&response, |text| {
            text.line(format!("User: {name}\nRoles:{roles}"))
        });
    }
    stdout(format!("User: {name}\n").as_bytes());
    for name in &response.roles {
        stdout(b"\n");
        role::print(&client, printer, name).await?;
    }
    Ok(())
}

pub async fn users(mut call: Invocation) -> Outcome {
    call.expect_args(0, "user list command requires no arguments")?;
    let (client, printer, _) = call.connect().await?;
    let response: AuthUserListResponse =
        client.call(method::USER_LIST, AuthUserListRequest {}, None).await?;
    printer.show_without_fields(&response, |text| {
        response.users.iter().for_each(|user| text.line(shown_name(user)))
    })
}

pub async fn change_password(mut call: Invocation) -> Outcome {
    call.expect_args(1, "user passwd command requires user name as its argument")?;
    let name = call.arg(0);
    let password = password(&call, &name)?;
    let (client, printer, _) = call.connect().await?;
    let request = AuthUserChangePasswordRequest {
        name,
        password,
        ..AuthUserChangePasswordRequest::default()
    };
    let response: AuthUserChangePasswordResponse =
        client.call(method::USER_CHANGE_PASSWORD, request, None).await?;
    printer.show(
        &response,
        |text| text.line("Password updated"),
        |fields| fields.header(response.header.as_ref()),
    )
}

pub async fn grant_role(mut call: Invocation) -> Outcome {
    call.expect_args(2, "user grant command requires user name and role name as its argument")?;
    let (user, role) = (call.arg(0), call.arg(1));
    let (client, printer, _) = call.connect().await?;
    let request = AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
    let response: AuthUserGrantRoleResponse =
        client.call(method::USER_GRANT_ROLE, request, None).await?;
    let simple =
        |text: &mut OutputBuffer| text.line(format!("Role {role} is granted to user {user}"));
    printer.show(&response, simple, |fields| fields.header(response.header.as_ref()))
}

pub async fn revoke_role(mut call: Invocation) -> Outcome {
    call.expect_args(2, "user revoke-role requires user name and role name as its argument")?;
    let (name, role) = (call.arg(0), call.arg(1));
    let (client, printer, _) = call.connect().await?;
    let request = AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
    let response: AuthUserRevokeRoleResponse =
        client.call(method::USER_REVOKE_ROLE, request, None).await?;
    let simple =
        |text: &mut OutputBuffer| text.line(format!("Role {role} is revoked from user {name}"));
    printer.show(&response, simple, |fields| fields.header(response.header.as_ref()))
}
