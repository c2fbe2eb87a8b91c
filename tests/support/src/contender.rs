//! One interface to the Lock and Election services, which must give the same guarantees.

use crate::client::Client;
use rusd_api::v3electionpb::{CampaignRequest, LeaderKey, ResignRequest};
use rusd_api::v3lockpb::{LockRequest, UnlockRequest};
use tonic::{Request, Status};

#[derive(Clone, Copy, Debug)]
pub enum Service {
    Lock,
    Election,
}

pub const SERVICES: [Service; 2] = [Service::Lock, Service::Election];

/// The result of a successful Lock or Campaign.
#[derive(Clone, Debug)]
pub struct Held {
    pub leader: LeaderKey,
    /// From the response's header.
    pub revision: i64,
}

impl Service {
    /// The name of its lock or election.
    pub fn name(self) -> String {
        format!("other/{self:?}")
    }

    /// Calls Lock or Campaign with this lease and its metadata.
    pub async fn acquire(self, client: Client, lease: Request<i64>) -> Result<Held, Status> {
        self.acquire_named(client, self.name(), lease).await
    }

    /// The same for another lock or election.
    pub async fn acquire_named(
        self,
        mut client: Client,
        name: String,
        lease: Request<i64>,
    ) -> Result<Held, Status> {
        let name = name.into();
        let (header, leader) = match self {
            Self::Lock => {
                let request = lease.map(|lease| LockRequest { name, lease });
                let response = client.lock.lock(request).await?.into_inner();
                (response.header, LeaderKey { key: response.key, ..LeaderKey::default() })
            }
            Self::Election => {
                let request = lease.map(|lease| CampaignRequest { name, lease, value: "v".into() });
                let response = client.election.campaign(request).await?.into_inner();
                (response.header, response.leader.expect("a leader key"))
            }
        };
        Ok(Held { leader, revision: header.expect("a header").revision })
    }

    /// Calls Unlock or Resign.
    pub async fn release(self, mut client: Client, held: Held) -> Result<(), Status> {
        let Held { leader, .. } = held;
        match self {
            Self::Lock => client.lock.unlock(UnlockRequest { key: leader.key }).await.map(drop),
            Self::Election => {
                client.election.resign(ResignRequest { leader: Some(leader) }).await.map(drop)
            }
        }
    }
}
