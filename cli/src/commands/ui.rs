//! `pvc ui` opens the web interface. The token reaches the browser in a private file, because other users of the machine
//! can read a program's arguments.

use std::io::Write as _;
use std::time::Duration;

use clap::Args;
use pvc_client::Connections;
use pvc_process::{Cmd, DaemonLogs};
use pvc_proto::v1::{CreateApiTokenRequest, GetClusterStatusRequest, WhoAmIRequest};

use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;

const TOKEN_SECONDS: u64 = 12 * 3600;
/// How long the browser has to read the file.
const BROWSER_STARTS_WITHIN: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
pub struct Ui {
    /// Only print the link. Whoever has it is signed in as you
    #[arg(long)]
    print: bool,
}

pub async fn run(cx: &mut Context<'_>, asked: Ui) -> Result<(), Failure> {
    let address = cx.call(GetClusterStatusRequest {}).await?.settings.unwrap_or_default().web_address;
    if address.is_empty() {
        let help = "start the web interface: pvc api deploy, or pvc-bootstrap web";
        return Err(Failure::usage("cluster", "it has no web address").rule("web-address").help(help));
    }
    let link = format!("{address}/#token={}", token(cx).await?);
    let has_desktop =
        ["DISPLAY", "WAYLAND_DISPLAY", "BROWSER"].iter().any(|name| std::env::var_os(name).is_some());
    if has_desktop && !asked.print {
        let mut page = tempfile::Builder::new().prefix("pvc-ui-").suffix(".html").tempfile()?;
        write!(page, r#"<meta http-equiv="refresh" content="0;url={}">"#, quick_xml::escape::escape(&link))?;
        let open = std::env::vars_os()
            .fold(Cmd::new("xdg-open").arg(page.path()), |open, (name, value)| open.env(name, value));
        if open.spawn_daemon(&DaemonLogs::joined("/dev/null")).is_ok() {
            cx.io.note(format!("opening {address}; if no browser appears: pvc ui --print"));
            drop(tokio::time::timeout(BROWSER_STARTS_WITHIN, tokio::signal::ctrl_c()).await);
            return Ok(());
        }
    }
    Ok(cx.io.line(link)?)
}

/// The connection's token. A connection with a certificate gets one that is named after its holder.
async fn token(cx: &mut Context<'_>) -> Result<String, Failure> {
    if let Some(token) = Connections::load()?.choose(cx.global.connection.as_deref())?.1.token {
        return Ok(token);
    }
    let who = cx.call(WhoAmIRequest {}).await?;
    let holder = who.identity.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    let holder: String = holder.chars().filter(char::is_ascii_alphanumeric).take(40).collect();
    let request_id = request_id();
    let request = CreateApiTokenRequest {
        name: format!("ui-{holder}-{}", &request_id[request_id.len() - 6..]),
        role: who.role,
        session: true,
        lifetime_seconds: TOKEN_SECONDS,
        description: "made by `pvc ui`".to_owned(),
        request_id,
    };
    Ok(cx.call(request).await?.secret)
}
