//! etcd's users and roles, which are ACL users and roles. Each call runs `ACL` commands as its
//! caller, so the server authorizes and audits them. A change reads the user or role and then
//! writes it, so of two concurrent changes to the same one, the later may win.

use super::error::Error;
use super::permissions;
use crate::answer;
use crate::caller::Caller;
use crate::pool::{Pool, PoolError};
use crate::store::{FromReply, pb};
use bytes::Bytes;
use tonic::Status;
use wire::Value;

/// etcd's name for the built-in role with all permissions, and ours.
const ROOT: &str = "root";
const ADMIN: &str = "admin";

/// What a new role may run. `KV.COMPACT` also needs write access to all keys.
const ROLE_COMMANDS: &str = "+kv.compact +kv.del +kv.get +kv.history +kv.put +kv.range +kv.status \
    +kv.txn +kv.txn_ro +kv.watch +lease.grant +lease.list +lease.renew +lease.revoke +lease.ttl \
    +lock.acquire +lock.queue +lock.release +election.campaign +election.leader +election.proclaim \
    +election.resign +readonly";

type Changed = Result<pb::EmptyResponse, Error>;

/// The users and roles, as one caller may see and change them.
pub(super) struct Accounts {
    pool: Pool,
    caller: Caller,
}

/// The reply to `ACL GETUSER` or `ACL GETROLE`.
struct Fields(Vec<(String, Value)>);

impl Fields {
    fn get<T: FromReply + Default>(&self, name: &str) -> Result<T, PoolError> {
        self.0
            .iter()
            .find(|field| field.0 == name)
            .map_or_else(|| Ok(T::default()), |field| T::from_reply(field.1.clone()))
    }

    fn key_rules(&self) -> Result<Vec<Vec<u8>>, PoolError> {
        Ok(self
            .get::<Bytes>("keys")?
            .split(|byte| *byte == b' ')
            .filter(|rule| !rule.is_empty())
            .map(Vec::from)
            .collect())
    }
}

impl Accounts {
    pub(super) fn new(pool: Pool, caller: Caller) -> Accounts {
        Accounts { pool, caller }
    }

    /// Turns the default user off, unless it already needs a password.
    pub(super) async fn enable(self) -> Changed {
        let root = self
            .find("GETUSER", ROOT)
            .await?
            .ok_or_else(|| precondition("root user does not exist"))?;
        if !root
            .get::<Vec<String>>("roles")?
            .iter()
            .any(|role| role == ADMIN)
        {
            return Err(precondition("root user does not have root role"));
        }
        if self.is_default_open().await? {
            self.change("SETUSER", "default", &["off"]).await
        } else {
            Ok(pb::EmptyResponse::default())
        }
    }

    pub(super) async fn disable(self) -> Changed {
        if !self.is_default_open().await? {
            return Err(Status::failed_precondition(
                "the default user has a password; remove it with ACL SETUSER default nopass",
            )
            .into());
        }
        self.change("SETUSER", "default", &["on"]).await
    }

    async fn is_default_open(&self) -> Result<bool, Error> {
        Ok(self
            .user("default")
            .await?
            .get::<Vec<String>>("flags")?
            .iter()
            .any(|flag| flag == "nopass"))
    }

    pub(super) async fn list_users(self) -> Result<pb::UsersResponse, Error> {
        Ok(pb::UsersResponse {
            header: None,
            users: Vec::from_reply(self.pool.ask(&self.caller, &["ACL", "USERS"]).await?)?,
        })
    }

    pub(super) async fn get_user(
        self,
        request: pb::NameRequest,
    ) -> Result<pb::RolesResponse, Error> {
        Ok(roles_response(
            self.user(&request.name).await?.get("roles")?,
        ))
    }

    pub(super) async fn add_user(self, request: pb::AuthUserAddRequest) -> Changed {
        if request.name.is_empty() {
            return Err(Status::invalid_argument("etcdserver: user name is empty").into());
        } else if self.find("GETUSER", &request.name).await?.is_some() {
            return Err(precondition("user name already exists"));
        }
        let has_password = !request.options.is_some_and(|options| options.no_password);
        let password = if has_password {
            password_rule(&request.password)?
        } else {
            "resetpass".to_owned()
        };
        self.change("SETUSER", &request.name, &["on", &password])
            .await
    }

    pub(super) async fn change_password(
        self,
        request: pb::AuthUserChangePasswordRequest,
    ) -> Changed {
        self.user(&request.name).await?;
        self.change(
            "SETUSER",
            &request.name,
            &["resetpass", &password_rule(&request.password)?],
        )
        .await
    }

    pub(super) async fn delete_user(self, request: pb::NameRequest) -> Changed {
        self.user(&request.name).await?;
        self.keep_root(&request.name, ADMIN).await?;
        self.change::<&str>("DELUSER", &request.name, &[]).await
    }

    pub(super) async fn grant_role(self, request: pb::AuthUserGrantRoleRequest) -> Changed {
        let mut roles = self
            .user(&request.user)
            .await?
            .get::<Vec<String>>("roles")?;
        let role = own_role(&request.role);
        self.role(role).await?;
        roles.retain(|held| held != role);
        roles.push(role.to_owned());
        self.set_roles(&request.user, &roles).await
    }

    pub(super) async fn revoke_role(self, request: pb::AuthUserRevokeRoleRequest) -> Changed {
        self.keep_root(&request.name, own_role(&request.role))
            .await?;
        self.remove_role(&request.name, own_role(&request.role))
            .await
    }

    /// As in etcd, `root` cannot lose its role while authentication is enabled, since no user might
    /// be left to restore it.
    async fn keep_root(&self, user: &str, lost_role: &str) -> Result<(), Error> {
        let is_root = (user, lost_role) == (ROOT, ADMIN);
        if is_root
            && self
                .user("default")
                .await?
                .get::<Vec<String>>("flags")?
                .iter()
                .any(|flag| flag == "off")
        {
            return Err(invalid_management());
        }
        Ok(())
    }

    async fn remove_role(&self, user: &str, role: &str) -> Changed {
        let mut roles: Vec<String> = self.user(user).await?.get("roles")?;
        roles.remove(
            roles
                .iter()
                .position(|held| held == role)
                .ok_or_else(|| precondition("role is not granted to the user"))?,
        );
        self.set_roles(user, &roles).await
    }

    async fn set_roles(&self, user: &str, roles: &[String]) -> Changed {
        self.change(
            "SETUSER",
            user,
            &[if roles.is_empty() {
                "resetroles".to_owned()
            } else {
                format!("role={}", roles.join(","))
            }],
        )
        .await
    }

    pub(super) async fn list_roles(self) -> Result<pb::RolesResponse, Error> {
        Ok(roles_response(Vec::from_reply(
            self.pool.ask(&self.caller, &["ACL", "ROLES"]).await?,
        )?))
    }

    pub(super) async fn get_role(
        self,
        request: pb::RoleRequest,
    ) -> Result<pb::AuthRoleGetResponse, Error> {
        let rules = self.role(own_role(&request.role)).await?.key_rules()?;
        Ok(pb::AuthRoleGetResponse {
            header: None,
            perm: rules
                .iter()
                .map(|rule| permissions::permission(rule))
                .collect(),
        })
    }

    /// The role is limited to the caller's namespace. Scripts for etcd add `root` before they grant
    /// it, so that succeeds.
    pub(super) async fn add_role(self, request: pb::NameRequest) -> Changed {
        match self.find("GETROLE", own_role(&request.name)).await? {
            Some(_) if request.name == ROOT => Ok(pb::EmptyResponse::default()),
            Some(_) => Err(precondition("role name already exists")),
            None => {
                let namespace = format!("db={}", self.caller.namespace);
                self.change(
                    "SETROLE",
                    &request.name,
                    &ROLE_COMMANDS
                        .split(' ')
                        .chain([&*namespace])
                        .collect::<Vec<_>>(),
                )
                .await
            }
        }
    }

    pub(super) async fn delete_role(self, request: pb::RoleRequest) -> Changed {
        for user in self
            .changeable_role(&request.role)
            .await?
            .get::<Vec<String>>("users")?
        {
            self.remove_role(&user, &request.role).await?;
        }
        self.change::<&str>("DELROLE", &request.role, &[]).await
    }

    pub(super) async fn grant_permission(
        self,
        request: pb::AuthRoleGrantPermissionRequest,
    ) -> Changed {
        let permission = request
            .perm
            .ok_or_else(|| Status::invalid_argument("etcdserver: permission not given"))?;
        let pattern = permissions::pattern(&permission.key, &permission.range_end)?;
        let mut rules = self.changeable_role(&request.name).await?.key_rules()?;
        rules.retain(|rule| permissions::split(rule).1 != pattern);
        rules.push(permissions::rule(permission.perm_type(), &pattern));
        self.set_key_rules(&request.name, rules).await
    }

    pub(super) async fn revoke_permission(
        self,
        request: pb::AuthRoleRevokePermissionRequest,
    ) -> Changed {
        let pattern = permissions::pattern(&request.key, &request.range_end)?;
        let mut rules = self.changeable_role(&request.role).await?.key_rules()?;
        let position = rules
            .iter()
            .position(|rule| permissions::split(rule).1 == pattern);
        rules
            .remove(position.ok_or_else(|| precondition("permission is not granted to the role"))?);
        self.set_key_rules(&request.role, rules).await
    }

    async fn set_key_rules(&self, role: &str, mut rules: Vec<Vec<u8>>) -> Changed {
        // No rule may follow the one that allows everything.
        rules.sort_by_key(|rule| rule == b"~*");
        rules.insert(0, b"resetkeys".to_vec());
        self.change("SETROLE", role, &rules).await
    }

    async fn user(&self, name: &str) -> Result<Fields, Error> {
        self.find("GETUSER", name)
            .await?
            .ok_or_else(|| precondition("user name not found"))
    }

    async fn role(&self, name: &str) -> Result<Fields, Error> {
        self.find("GETROLE", name)
            .await?
            .ok_or_else(|| precondition("role name not found"))
    }

    async fn changeable_role(&self, name: &str) -> Result<Fields, Error> {
        if own_role(name) == ADMIN {
            Err(invalid_management())
        } else {
            self.role(name).await
        }
    }

    async fn find(&self, subcommand: &str, name: &str) -> Result<Option<Fields>, PoolError> {
        let reply = Option::<Value>::from_reply(
            self.pool
                .ask(&self.caller, &["ACL", subcommand, name])
                .await?,
        )?;
        reply
            .map(|reply| answer::pairs(reply).map(Fields))
            .transpose()
    }

    async fn change<W: AsRef<[u8]>>(&self, subcommand: &str, name: &str, rules: &[W]) -> Changed {
        let args: Vec<&[u8]> = ["ACL", subcommand, name]
            .map(str::as_bytes)
            .into_iter()
            .chain(rules.iter().map(W::as_ref))
            .collect();
        self.pool.ask(&self.caller, &args).await?;
        Ok(pb::EmptyResponse::default())
    }
}

fn own_role(name: &str) -> &str {
    if name == ROOT { ADMIN } else { name }
}

fn roles_response(roles: Vec<String>) -> pb::RolesResponse {
    let mut roles: Vec<String> = roles
        .into_iter()
        .map(|role| if role == ADMIN { ROOT.to_owned() } else { role })
        .collect();
    roles.sort();
    pb::RolesResponse {
        header: None,
        roles,
    }
}

fn password_rule(password: &str) -> Result<String, Status> {
    if password.is_empty() {
        Err(Status::invalid_argument(
            "the password is empty; hashed ones are not supported",
        ))
    } else {
        Ok(format!(">{password}"))
    }
}

fn precondition(message: &str) -> Error {
    Status::failed_precondition(format!("etcdserver: {message}")).into()
}

fn invalid_management() -> Error {
    Status::invalid_argument("etcdserver: invalid auth management").into()
}
