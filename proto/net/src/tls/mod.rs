//! TLS credentials that are reloaded when their files change.
//!
//! The files are read again for every new connection, so a library needs no background task and no signal to pick up a
//! renewal. Changes are detected by content, because a swapped symlink or a copy can keep the old modification time.
//! New files replace the old ones only if all of them can be used together. Open connections are not affected.

pub(crate) mod any_name;
pub(crate) mod cause;
pub(crate) mod cluster;
mod error;
mod expiry;
mod material;
mod pem;
mod provider;

use std::fs::File;
use std::io::{self, Read};
use std::path::{self, Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use cluster::TrustedCluster;
pub use error::{TlsError, TlsFile, TlsWhy};
pub use expiry::Expiry;
pub use material::Material;
pub use provider::provider;

use crate::log;
use material::Content;

/// The maximum size of a PEM file: many times that of a bundle of all public authorities.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// How long a connection waits for the files. If their disk hangs, it uses the previous contents.
const READ_WAIT_MAX: Duration = Duration::from_millis(200);

/// How often a service polls the files, so that its log reports a bad renewal at once.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// How often a service repeats the warning that its certificate expires.
const WARN_EVERY: Duration = Duration::from_secs(24 * 3600);

type Check = dyn Fn(&Material) -> Result<(), String> + Send + Sync;

/// The authorities that a program trusts, and the certificate that it presents. Clones are renewed together.
#[derive(Clone)]
pub struct Credentials(Arc<Shared>);

struct Shared {
    current: watch::Sender<Arc<Material>>,
    /// Locked while the files are read, so that a hung disk blocks only one thread.
    files: Arc<Mutex<Files>>,
    check: OnceLock<Box<Check>>,
    paths: Vec<PathBuf>,
}

struct Files {
    sources: Vec<Source>,
    /// Why the files were last refused. It is stored so that each reason is logged only once.
    refused: Option<String>,
}

struct Source {
    file: TlsFile,
    path: PathBuf,
    /// False for text from memory or a pipe.
    can_change: bool,
    in_use: Vec<u8>,
}

impl Credentials {
    /// Reads the authorities, and our certificate and key if we have them.
    ///
    /// # Errors
    /// Everything that is wrong with the files.
    pub fn read(ca: &Path, identity: Option<(&Path, &Path)>) -> Result<Self, Vec<TlsError>> {
        let contents = each(ca, identity).map(|(file, path)| (file, path.to_owned(), read(path)));
        Self::of(contents.collect(), Path::is_file)
    }

    /// Creates credentials from PEM text. They are never renewed.
    ///
    /// # Errors
    /// Everything that is wrong with the texts.
    pub fn fixed(ca: &str, identity: Option<(&str, &str)>) -> Result<Self, Vec<TlsError>> {
        let contents = each(ca, identity).map(|(file, text)| {
            let name = match file {
                TlsFile::Certificate => "the client's certificate",
                TlsFile::Key => "the client's key",
                TlsFile::Authority => "the authority's certificate",
            };
            (file, name.into(), Ok(text.into()))
        });
        Self::of(contents.collect(), |_| false)
    }

    fn of(contents: Vec<Content>, can_change: fn(&Path) -> bool) -> Result<Self, Vec<TlsError>> {
        let source = |(file, path, bytes): &Content| Source {
            file: *file,
            // The program may change its working directory.
            path: path::absolute(path).unwrap_or_else(|_| path.clone()),
            can_change: can_change(path),
            in_use: bytes.as_deref().unwrap_or_default().to_vec(),
        };
        let (sources, refused) = (Vec::from_iter(contents.iter().map(source)), None);
        let path = |file| {
            sources
                .iter()
                .find(|one| one.file == file && one.can_change)
        };
        let files = [TlsFile::Authority, TlsFile::Certificate, TlsFile::Key];
        let paths = Vec::from_iter(
            files
                .into_iter()
                .map_while(path)
                .map(|one| one.path.clone()),
        );
        Ok(Self(Arc::new(Shared {
            current: watch::Sender::new(Arc::new(Material::parse(contents)?)),
            files: Arc::new(Mutex::new(Files { sources, refused })),
            check: OnceLock::new(),
            paths,
        })))
    }

    /// Returns the paths of the CA file, the certificate and the key. Stops at the first that is not a regular file.
    #[must_use]
    pub fn paths(&self) -> &[PathBuf] {
        &self.0.paths
    }

    /// Sets a further condition that renewed files must meet. Only the first call has an effect.
    pub fn require(&self, check: impl Fn(&Material) -> Result<(), String> + Send + Sync + 'static) {
        self.0.check.get_or_init(|| Box::new(check));
    }

    /// Returns the current material, without checking the files.
    #[must_use]
    pub fn current(&self) -> Arc<Material> {
        Arc::clone(&self.0.current.borrow())
    }

    /// Checks the files for changes, and returns the current material.
    pub async fn fresh(&self) -> Arc<Material> {
        // If the read times out, later connections still use its result.
        let _ = timeout(READ_WAIT_MAX, self.renew(false)).await;
        self.current()
    }

    /// Rereads the files and logs any change. If an operator has `asked`, logs the result in any case.
    async fn renew(&self, asked: bool) {
        let mut files = Arc::clone(&self.0.files).lock_owned().await;
        let shared = Arc::clone(&self.0);
        let renewing = spawn_blocking(move || {
            let before = files.refused.take();
            match shared.replace(&mut files.sources) {
                Ok(true) => log::info("reloaded the certificates; new connections use them"),
                Ok(false) if asked => log::info("read the certificates again; they are unchanged"),
                Ok(false) => {}
                Err(why) => {
                    if asked || before.as_ref() != Some(&why) {
                        log::warn(&format!("keeping the old certificates: {why}"));
                    }
                    files.refused = Some(why);
                }
            }
        });
        // If the runtime is shutting down, the old certificates stay in use.
        let _ = renewing.await;
    }
}

impl Shared {
    /// Switches to the files' contents if they have changed, and returns whether they had.
    fn replace(&self, sources: &mut [Source]) -> Result<bool, String> {
        let newest: Vec<_> = sources
            .iter()
            .map(Source::newest)
            .collect::<Result<_, _>>()?;
        if sources.iter().map(|source| &source.in_use).eq(&newest) {
            return Ok(false);
        }
        let contents = sources.iter().zip(newest.clone());
        let contents =
            contents.map(|(source, bytes)| (source.file, source.path.clone(), Ok(bytes)));
        let material = Material::parse(contents.collect()).map_err(|all| all[0].to_string())?;
        if let Some(why) = material.out_of_date() {
            return Err(format!("{}: {why}", sources[0].path.display()));
        }
        if let Some(check) = self.check.get() {
            check(&material)?;
        }
        self.current.send_replace(Arc::new(material));
        for (source, bytes) in sources.iter_mut().zip(newest) {
            source.in_use = bytes;
        }
        Ok(true)
    }
}

impl Source {
    fn newest(&self) -> Result<Vec<u8>, String> {
        if !self.can_change {
            return Ok(self.in_use.clone());
        }
        read(&self.path)
            .map_err(|error| format!("{}: {}", self.path.display(), TlsWhy::Read(error)))
    }
}

/// Takes over SIGHUP for the process. The future, which never ends, renews `tls` on that signal and every few seconds,
/// and warns before the certificate expires.
///
/// # Errors
/// If the signal handler cannot be installed.
pub fn renew_on_hangup(tls: Option<Credentials>) -> io::Result<impl Future<Output = ()> + Send> {
    let mut hangups = signal(SignalKind::hangup())?;
    Ok(async move {
        let mut warned: Option<(Option<Expiry>, Instant)> = None;
        loop {
            if let Some(current) = tls.as_ref().map(Credentials::current)
                && let Some(warning) = current.expiry_warning()
                && (warned.as_ref()).is_none_or(|(of, at)| {
                    of.as_ref() != current.expiry() || at.elapsed() >= WARN_EVERY
                })
            {
                log::warn(&warning);
                warned = Some((current.expiry().cloned(), Instant::now()));
            }
            let asked = timeout(LOOK_EVERY, hangups.recv()).await.is_ok();
            match &tls {
                Some(tls) => tls.renew(asked).await,
                None if asked => log::info("SIGHUP reloads certificates, and there are none"),
                None => {}
            }
        }
    })
}

/// Pairs each item with its role, our certificate first.
fn each<T>(ca: T, identity: Option<(T, T)>) -> impl Iterator<Item = (TlsFile, T)> {
    let own = identity.map(|(cert, key)| [(TlsFile::Certificate, cert), (TlsFile::Key, key)]);
    own.into_iter().flatten().chain([(TlsFile::Authority, ca)])
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(bytes)
}
