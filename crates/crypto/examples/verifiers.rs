//! Measures how many signed requests per second four single-threaded verifiers can check. Each
//! verifier checks every signature, as four independent replicas would.
//!
//! ```text
//! cargo run --release -p quorate-crypto --example verifiers -- 5
//! {"verifiers":4,"one_by_one_per_second":6507,"in_batches_per_second":17806}
//! ```
//!
//! The verifiers run in parallel on the same requests. A request counts once each of them has built
//! its signature base and checked its signature with the production code. They check the requests
//! first one by one, and then in batches as large as those of a replica under load.

use quorate_crypto::{Claim, Claims as _, Domain, MacKeyring, Role, SecretKey, Verifier};
use quorate_proof::{Origin, signature_base, signature_params};
use quorate_types::{Chain, ClientSignature, Committee, FaultModel, Request, Salt, Signature};
use std::{
    error::Error,
    sync::Barrier,
    thread,
    time::{Duration, Instant},
};

const VERIFIERS: u16 = 4;

/// The number of distinct requests. Each pass over them uses a new verifier, because a verifier
/// caches the signatures that it has checked.
const REQUESTS: u64 = 4_096;

const BATCH_SIZE: usize = 50;

fn main() -> Result<(), Box<dyn Error>> {
    let seconds = std::env::args().nth(1).map_or(Ok(5.0), |text| text.parse())?;
    let duration = Duration::try_from_secs_f64(seconds)?;
    let workload = Workload::new()?;
    let one_by_one = workload.per_second(1, duration)?;
    let in_batches = workload.per_second(BATCH_SIZE, duration)?;
    println!(
        "{{\"verifiers\":{VERIFIERS},\"one_by_one_per_second\":{one_by_one:.0},\
         \"in_batches_per_second\":{in_batches:.0}}}"
    );
    Ok(())
}

/// The requests to verify, and the cluster that they are signed for.
struct Workload {
    origin: Origin,
    domain: Domain,
    requests: Vec<Request>,
}

impl Workload {
    fn new() -> Result<Self, Box<dyn Error>> {
        let chain = Chain::parse("0123456789abcdef")?;
        let name = "dev.localhost".to_owned();
        let origin = Origin { name, chain, model: FaultModel::Bft };
        let domain = Domain::new(&origin.to_string());
        let key = SecretKey::from_seed(Role::Client, &[7; 32]);
        let requests = (0..REQUESTS).map(|number| signed_request(number, &key, domain.authority()));
        let requests = requests.collect::<Result<_, _>>()?;
        Ok(Self { origin, domain, requests })
    }

    /// Returns the requests per second that all verifiers check, in batches of `batch_size`.
    fn per_second(&self, batch_size: usize, duration: Duration) -> Result<f64, Box<dyn Error>> {
        let barrier = Barrier::new(VERIFIERS.into());
        let verify = || -> Result<f64, String> {
            barrier.wait();
            let (start, mut checked) = (Instant::now(), 0);
            while start.elapsed() < duration {
                let verifier = self.verifier()?;
                for requests in self.requests.chunks(batch_size) {
                    let mut claims: Vec<Claim> = Vec::with_capacity(batch_size);
                    requests.iter().for_each(|it| it.claims(&self.domain, &mut claims));
                    if claims.len() != requests.len() || !verifier.check(&claims) {
                        return Err("a correctly signed request failed verification".to_owned());
                    }
                }
                checked += REQUESTS;
            }
            Ok(checked as f64 / start.elapsed().as_secs_f64())
        };
        let rates: Result<Vec<f64>, String> = thread::scope(|scope| {
            let running: Vec<_> = (0..VERIFIERS).map(|_| scope.spawn(verify)).collect();
            let joined = running.into_iter().map(|verifier| {
                verifier.join().unwrap_or_else(|_| Err("a verifier panicked".to_owned()))
            });
            joined.collect()
        });
        Ok(rates?.iter().sum::<f64>() / f64::from(VERIFIERS))
    }

    fn verifier(&self) -> Result<Verifier, String> {
        let committee = Committee::new(VERIFIERS, FaultModel::Bft);
        let committee = committee.map_err(|error| error.to_string())?;
        let policy = MacKeyring::new(0).policy(&self.origin, committee);
        let policy = policy.map_err(|error| error.to_string())?;
        let keys = committee
            .replicas()
            .map(|replica| SecretKey::from_seed(Role::Vote, &[replica.0 as u8 + 1; 32]).public());
        let keys: Vec<_> = keys.collect();
        Verifier::new(committee, &keys, policy).map_err(|error| error.to_string())
    }
}

/// Returns a write of 512 bytes, signed in the same way as by `quorate bench --sign`.
fn signed_request(
    number: u64,
    key: &SecretKey,
    authority: &str,
) -> Result<Request, Box<dyn Error>> {
    let header = |name: &str, value: String| (name.to_owned(), value);
    let mut request = Request {
        method: "PUT".to_owned(),
        path: format!("/kv/{number:016}"),
        query: "?".to_owned(),
        fields: vec![
            header("content-type", "application/octet-stream".to_owned()),
            header("idempotency-key", format!("\"{number:032x}\"")),
        ],
        body: vec![b'q'; 512].into(),
        salt: Salt([7; 16]),
        signature: None,
    };
    let params = signature_params(1_700_000_000, &key.public());
    let placeholder = Signature([0; Signature::SIZE]);
    let mut signature = ClientSignature { key: key.public(), params, signature: placeholder };
    let base = signature_base(&request, authority, &signature)?;
    signature.signature = key.sign(base.as_bytes());
    request.signature = Some(signature);
    Ok(request)
}
