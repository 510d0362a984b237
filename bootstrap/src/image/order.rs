//! What the user has asked for, completed by what is found on this host, and checked before anything begins.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use pvc_host::new_host_image::Recipe;
use pvc_model::written;

use super::mounts::{self, Mount};
use super::{ApiFiles, ImageError};
use crate::durable_file::FileError;
use crate::tool;
use crate::wizard::answers::Answers;

const OS_RELEASE: &str = "/etc/os-release";
const ROOT_KEYS: &str = "/root/.ssh/authorized_keys";

/// The command line. `None` and an empty list: take what this host has.
#[derive(Debug, Clone, Default)]
pub struct Request {
    pub release: Option<Release>,
    pub packages: Option<PathBuf>,
    pub kernel: String,
    pub ssh_keys: Vec<PathBuf>,
    pub answers: Option<PathBuf>,
    pub out: PathBuf,
}

/// A Debian release that PVC supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Release {
    Bookworm,
    Trixie,
}

impl Release {
    pub fn name(self) -> &'static str {
        match self {
            Release::Bookworm => "bookworm",
            Release::Trixie => "trixie",
        }
    }

    /// The release of this host.
    pub(super) fn here() -> Option<Release> {
        Release::of(&fs::read_to_string(OS_RELEASE).ok()?)
    }

    fn of(os_release: &str) -> Option<Release> {
        let name = os_release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="))?;
        Release::from_str(name.trim_matches('"'), false).ok()
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// What the image is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum System {
    Host,
    Vm,
    /// The VMs of `pvc api deploy`.
    Api(ApiFiles),
}

/// Everything that is needed to build an image.
#[derive(Debug)]
pub struct Order {
    pub(super) system: System,
    pub(super) release: Release,
    /// The files of PVC's packages. Empty: apt knows the packages.
    pub(super) packages: Vec<PathBuf>,
    pub(super) kernel: String,
    /// Lines of an `authorized_keys` file.
    pub(super) ssh_keys: String,
    /// The user has named them. Otherwise they are those of root.
    pub(super) has_named_keys: bool,
    /// The answer file that is the same on all new hosts.
    pub(super) answers: String,
    /// What new hosts mount besides their own disk.
    pub(super) mounts: Vec<Mount>,
    pub(super) out: PathBuf,
}

impl Order {
    /// Completes and checks the request for an image of new hosts.
    pub fn of(request: Request) -> Result<Order, ImageError> {
        Ok(Order {
            system: System::Host,
            release: checked(request.release)?,
            packages: match &request.packages {
                Some(folder) => packages_in(folder)?,
                None => Vec::new(),
            },
            kernel: request.kernel,
            ssh_keys: ssh_keys(&request.ssh_keys)?,
            has_named_keys: !request.ssh_keys.is_empty(),
            answers: request.answers.map_or_else(|| Ok(String::new()), |file| answers(&file))?,
            mounts: mounts::of_this_host(),
            out: request.out,
        })
    }

    /// The image in `out` once more, with the packages that apt has now.
    pub fn again(out: PathBuf) -> Result<Order, ImageError> {
        let facts = pvc_host::new_host_image::ImageFacts::read(&out).ok().flatten();
        let Some((release, recipe)) =
            facts.and_then(|facts| Some((Release::from_str(&facts.release, false).ok(), facts.recipe?)))
        else {
            return Err(ImageError::Lacks(format!(
                "no image in {} has its options: build one without --again",
                out.display()
            )));
        };
        let has_named_keys = !recipe.ssh_keys.is_empty();
        Ok(Order {
            ssh_keys: if has_named_keys { recipe.ssh_keys } else { ssh_keys(&[])? },
            has_named_keys,
            answers: recipe.answers,
            mounts: mounts::of_this_host(),
            ..Order::for_vms(System::Host, release, recipe.kernel, out)?
        })
    }

    /// It lacks the keys of root: one that has lost its access must not get into the next image.
    pub(super) fn recipe(&self) -> Recipe {
        Recipe {
            kernel: self.kernel.clone(),
            ssh_keys: if self.has_named_keys { self.ssh_keys.clone() } else { String::new() },
            answers: self.answers.clone(),
        }
    }

    /// An image for VMs. `out`: the folder in which it is made.
    pub fn for_vms(
        system: System,
        release: Option<Release>,
        kernel: String,
        out: PathBuf,
    ) -> Result<Order, ImageError> {
        Ok(Order {
            system,
            release: checked(release)?,
            packages: Vec::new(),
            kernel,
            ssh_keys: String::new(),
            has_named_keys: false,
            answers: String::new(),
            mounts: Vec::new(),
            out,
        })
    }

    /// Whether somebody can log in on new hosts.
    pub fn has_ssh_keys(&self) -> bool {
        !self.ssh_keys.is_empty()
    }

    /// The folders that new hosts mount by NFS, as this host does.
    pub fn shared_folders(&self) -> impl Iterator<Item = &str> {
        self.mounts.iter().map(|mount| mount.folder.as_str())
    }
}

/// Checks whether this host can build images. Returns the release that the image gets.
fn checked(release: Option<Release>) -> Result<Release, ImageError> {
    let lacks = |text: &str| Err(ImageError::Lacks(text.to_owned()));
    if !tool::is_root() {
        return lacks("building an image needs root: run this with sudo");
    }
    if std::env::consts::ARCH != "x86_64" {
        return lacks("images can only be built on x86-64 hosts, for x86-64 machines");
    }
    if !is_installed("mmdebstrap") {
        return lacks("this needs a program that is not installed: run `apt-get install mmdebstrap`");
    }
    match release.or_else(Release::here) {
        Some(release) => Ok(release),
        None => lacks("this host's Debian release is not supported: choose one with --release trixie"),
    }
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(program).is_file())
}

/// The files of `pvcd` and `pvc`. Other packages in the folder are ignored.
fn packages_in(folder: &Path) -> Result<Vec<PathBuf>, ImageError> {
    let read = fs::read_dir(folder).and_then(|entries| entries.collect::<Result<Vec<_>, _>>());
    let entries = read.map_err(|source| FileError::new("read the directory", folder, source))?;
    let find = |package: &str| {
        let is_it = |name: &str| name.starts_with(&format!("{package}_")) && name.ends_with("_amd64.deb");
        let found = entries.iter().filter(|entry| entry.file_name().to_str().is_some_and(is_it));
        // Of several versions, take the file that was made last.
        let newest = found.max_by_key(|entry| entry.metadata().and_then(|metadata| metadata.modified()).ok());
        let shown = folder.display();
        let file = newest.ok_or_else(|| {
            ImageError::Lacks(format!(
                "there is no {package}_*_amd64.deb in {shown}: use --packages with the directory of PVC's \
                 packages, such as target/packages after `make deb`"
            ))
        })?;
        let path = file.path();
        path.canonicalize().map_err(|source| ImageError::from(FileError::new("find", &path, source)))
    };
    Ok(vec![find("pvcd")?, find("pvc")?])
}

/// The keys in these files, or those of root on this host.
fn ssh_keys(files: &[PathBuf]) -> Result<String, ImageError> {
    let own = [PathBuf::from(ROOT_KEYS)];
    let files = match files {
        [] if own[0].exists() => &own,
        files => files,
    };
    let mut keys = String::new();
    for file in files {
        keys += &public_keys(&read_text(file)?, &file.display().to_string())?;
    }
    Ok(keys)
}

fn public_keys(text: &str, shown: &str) -> Result<String, ImageError> {
    if text.contains("PRIVATE KEY") {
        return Err(ImageError::Lacks(format!("{shown} is a private key: use the file {shown}.pub")));
    }
    let is_key = |word: &str| ["ssh-", "ecdsa-", "sk-"].iter().any(|kind| word.starts_with(kind));
    let mut keys = String::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if !line.split_whitespace().any(is_key) {
            return Err(ImageError::Lacks(format!("{shown} has a line that is no public SSH key: {line}")));
        }
        keys += line;
        keys.push('\n');
    }
    Ok(keys)
}

/// The text of an answer file, if all hosts can have these answers.
fn answers(file: &Path) -> Result<String, ImageError> {
    let shown = file.display();
    let lacks = |text: String| ImageError::Lacks(text);
    let given = Answers::read(file).map_err(|error| lacks(format!("{error:#}")))?;
    let one_host =
        [("node", given.node.is_some()), ("address", given.address.is_some()), ("bmc", given.bmc.is_some())];
    if let Some((key, _)) = one_host.iter().find(|(_, has)| *has) {
        return Err(lacks(format!("{key} in {shown} is the answer of one host: remove this line")));
    }
    let secret = [("token", given.token.is_some()), ("bmc-password", given.bmc_password.is_some())];
    if let Some((key, _)) = secret.iter().find(|(_, has)| *has) {
        let why = "every machine in the cluster network can read the image";
        return Err(lacks(format!("{key} in {shown} is a secret, and {why}: remove this line")));
    }
    read_text(file)
}

fn read_text(file: &Path) -> Result<String, ImageError> {
    let bytes = fs::read(file).map_err(|source| FileError::new("read", file, source))?;
    let text = written::text(&bytes);
    let text =
        text.map_err(|error| ImageError::Lacks(format!("{} is not a text file: {error}", file.display())))?;
    Ok(text.replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_release_is_read_as_debian_writes_it() {
        let of = |text: &str| Release::of(text);
        assert_eq!(of("NAME=\"Debian GNU/Linux\"\nVERSION_CODENAME=trixie\n"), Some(Release::Trixie));
        assert_eq!(of("VERSION_CODENAME=\"bookworm\""), Some(Release::Bookworm));
        assert_eq!(of("VERSION_CODENAME=noble\n"), None);
    }

    #[test]
    fn only_public_keys_get_into_the_image() {
        let keys = "\u{20}# mine\n\nssh-ed25519 AAAA me@home \nfrom=\"10.0.0.1\" ecdsa-sha2-nistp256 AAAB\n";
        let kept = "ssh-ed25519 AAAA me@home\nfrom=\"10.0.0.1\" ecdsa-sha2-nistp256 AAAB\n";
        assert_eq!(public_keys(keys, "keys").unwrap(), kept);
        let private = public_keys("-----BEGIN OPENSSH PRIVATE KEY-----\nb3B\n", "id_ed25519");
        assert!(private.unwrap_err().to_string().contains("use the file id_ed25519.pub"));
        assert!(public_keys("hello\n", "letter").unwrap_err().to_string().contains("letter has a line"));
    }

    #[test]
    fn only_named_keys_are_kept_for_the_next_image() {
        let order = |has_named_keys| Order {
            system: System::Host,
            release: Release::Trixie,
            packages: Vec::new(),
            kernel: "linux-image-amd64".to_owned(),
            ssh_keys: "ssh-ed25519 AAAA\n".to_owned(),
            has_named_keys,
            answers: String::new(),
            mounts: Vec::new(),
            out: PathBuf::new(),
        };
        assert_eq!(order(true).recipe().ssh_keys, "ssh-ed25519 AAAA\n");
        assert_eq!(order(false).recipe().ssh_keys, "");
    }

    #[test]
    fn answers_of_one_host_and_secrets_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("answers.toml");
        let read = |text: &str| {
            fs::write(&file, text).unwrap();
            answers(&file).map_err(|error| error.to_string())
        };
        let good = "virt-type = \"qemu\"\nstorage = \"shared=/srv/pvc\"\n";
        assert_eq!(read(&format!("\u{feff}{}", good.replace('\n', "\r\n"))).unwrap(), good);
        assert!(read("node = \"hv1\"\n").unwrap_err().starts_with("node in "));
        assert!(read("token = \"x\"\n").unwrap_err().contains("is a secret"));
        assert!(read("no-such = 1\n").unwrap_err().contains("is not an answer file"));
    }

    #[test]
    fn packages_are_found_by_their_names() {
        let dir = tempfile::tempdir().unwrap();
        let put = |name: &str| fs::write(dir.path().join(name), "").unwrap();
        put("pvcd_0.1.0_amd64.deb");
        put("pvc-api_0.1.0_amd64.deb");
        let error = packages_in(dir.path()).unwrap_err().to_string();
        assert!(error.contains("there is no pvc_*_amd64.deb"), "{error}");
        put("pvc_0.1.0_amd64.deb");
        let found = packages_in(dir.path()).unwrap();
        let names: Vec<_> = found.iter().map(|path| path.file_name().unwrap().to_str().unwrap()).collect();
        assert_eq!(names, ["pvcd_0.1.0_amd64.deb", "pvc_0.1.0_amd64.deb"]);
    }
}
