//! `pvc notify`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use pvc_model::written::first_line;
use pvc_proto::FieldMask;
use pvc_proto::v1::{
    CreateNotifierRequest, DeleteNotifierRequest, ListNotifiersRequest, Notifier, NotifierKind, NotifierSpec,
    Severity, TestNotifierRequest, UpdateNotifierRequest,
};

use super::user::PasswordSource;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;
use crate::input;
use crate::output::Tone;
use crate::output::table::{Cell, Columns, figures, optional, table, text};
use crate::show::words::{choice, name, some, time};

const EXAMPLES: &str = "Examples:
  pvc notify add ops --mail ops@example.org --smtp mail.example.org:587 --user pvc
  pvc notify add chat --webhook @hook-url.txt --severity critical";

#[derive(Debug, Subcommand)]
pub enum NotifyCommand {
    /// List notifiers
    List,
    /// Add a notifier
    #[command(after_help = EXAMPLES)]
    #[command(visible_alias = "create")]
    Add(Box<Add>),
    /// Change a notifier. What is not given stays
    Modify(Box<Modify>),
    /// Send a test message
    Test { name: String },
    /// Remove a notifier
    Remove { name: String },
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target").required(true).args(["mail", "webhook", "heartbeat"]))]
#[command(group = ArgGroup::new("recipients").arg("mail").requires("smtp"))]
pub struct Add {
    name: String,
    #[command(flatten)]
    settings: Settings,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target").args(["smtp", "webhook", "heartbeat"]))]
pub struct Modify {
    name: String,
    #[command(flatten)]
    settings: Settings,
    /// Send mail with STARTTLS again
    #[arg(long, conflicts_with = "no_tls")]
    tls: bool,
    /// Remove the password
    #[arg(long, conflicts_with_all = ["password_file", "password_stdin"])]
    no_password: bool,
}

#[derive(Debug, Args)]
struct Settings {
    /// Send mail to this address. Can be repeated
    #[arg(long, value_name = "ADDRESS")]
    mail: Vec<String>,
    /// The mail server: HOST:PORT with STARTTLS, or with TLS on port 465; smtps://HOST:PORT
    #[arg(long, value_name = "URL", conflicts_with_all = ["webhook", "heartbeat"])]
    smtp: Option<String>,
    /// The sender [default: the first recipient]
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["webhook", "heartbeat"])]
    from: Option<String>,
    /// How the hosts introduce themselves to the mail server [default: their node's name]
    #[arg(long, value_name = "NAME", requires = "smtp", conflicts_with_all = ["webhook", "heartbeat"])]
    ehlo: Option<String>,
    /// Send mail without STARTTLS
    #[arg(long, conflicts_with_all = ["webhook", "heartbeat"])]
    no_tls: bool,
    /// POST each message to this URL. @FILE reads it from a file
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// What the webhook gets [default: json]
    #[arg(long, value_enum, ignore_case = true, conflicts_with_all = ["mail", "heartbeat"])]
    format: Option<Format>,
    /// The webhook's body: JSON with variables such as ${title} and ${text}
    #[arg(long, value_name = "FILE", conflicts_with_all = ["mail", "heartbeat"])]
    template: Option<PathBuf>,
    /// A further header, as 'Name: value'. @FILE reads it from a file. Can be repeated
    #[arg(long, value_name = "LINE", conflicts_with = "mail")]
    header: Vec<String>,
    /// GET this URL each minute while the cluster has a leader. @FILE reads it from a file
    #[arg(long, value_name = "URL")]
    heartbeat: Option<String>,
    /// The lowest severity that is sent [default: warning]
    #[arg(long, value_enum, ignore_case = true)]
    severity: Option<SeverityWord>,
    /// Log in as this user. Without one, a webhook's password is sent as a bearer token
    #[arg(long)]
    user: Option<String>,
    #[command(flatten)]
    source: PasswordSource,
    /// Trust this private CA
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Reach a URL through this proxy, which may have USER:PASSWORD@. @FILE reads it from a file
    #[arg(long, value_name = "URL", conflicts_with = "mail")]
    proxy: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Format {
    Json,
    Text,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum SeverityWord {
    Warning,
    Critical,
}

const COLUMNS: &Columns<Notifier> = &[
    (text("NAME"), |it| name(it.meta.as_ref()).into()),
    (text("KIND"), |it| choice(spec(it).kind().as_str_name(), "NOTIFIER_KIND_").into()),
    (text("SEVERITY"), |it| choice(spec(it).severity().as_str_name(), "SEVERITY_").into()),
    (text("SERVER"), |it| spec(it).url.into()),
    (optional("TO"), |it| spec(it).to.join(", ").into()),
    (optional("DELIVERED"), |it| {
        time(it.status.as_ref().and_then(|status| status.deliver_time.as_ref())).into()
    }),
    (figures("WAITING"), |it| some(it.status.as_ref().map_or(0, |status| status.queue.len() as u64)).into()),
    (optional("PROBLEM"), |it| {
        Cell::toned(it.status.as_ref().map_or("", |status| &status.problem), Tone::Bad)
    }),
];

fn spec(notifier: &Notifier) -> NotifierSpec {
    notifier.spec.clone().unwrap_or_default()
}

pub async fn run(cx: &mut Context<'_>, command: NotifyCommand) -> Result<(), Failure> {
    match command {
        NotifyCommand::List => {
            let reply = cx.call(ListNotifiersRequest::default()).await?;
            let names = || reply.notifiers.iter().map(|it| name(it.meta.as_ref()).to_owned()).collect();
            cx.reply(&reply, |colour| table(COLUMNS, &reply.notifiers, colour), names)
        }
        NotifyCommand::Add(given) => add(cx, *given).await,
        NotifyCommand::Modify(given) => modify(cx, *given).await,
        NotifyCommand::Test { name } => {
            let reply = cx.call(TestNotifierRequest { name: name.clone(), request_id: request_id() }).await?;
            cx.done(&reply, &name, format!("notifier/{name}: the server has accepted a test message"))
        }
        NotifyCommand::Remove { name } => {
            let reply =
                cx.call(DeleteNotifierRequest { name: name.clone(), request_id: request_id() }).await?;
            cx.done(&reply, &name, format!("notifier/{name} removed"))
        }
    }
}

/// The text, or with @FILE the file's first line.
fn line(text: String) -> Result<String, Failure> {
    let in_file = text.strip_prefix('@').map(|path| input::file(&input::in_home(path))).transpose()?;
    Ok(in_file.map_or(text, |content| first_line(content.trim()).to_owned()))
}

/// The settings with the contents of their files, and the password.
struct Loaded {
    spec: Option<NotifierSpec>,
    password: String,
    headers: Vec<String>,
    template: String,
}

impl Settings {
    fn has_password(&self) -> bool {
        self.user.as_ref().is_some_and(|user| !user.is_empty()) || self.source.is_given()
    }

    fn load(self, cx: &mut Context<'_>) -> Result<Loaded, Failure> {
        let password = if self.has_password() { self.source.read(cx, "Password: ")? } else { String::new() };
        let kind = match self.format {
            Some(Format::Text) => NotifierKind::Text,
            Some(Format::Json) => NotifierKind::Json,
            None if self.webhook.is_some() => NotifierKind::Json,
            None if self.heartbeat.is_some() => NotifierKind::Heartbeat,
            None => NotifierKind::Mail,
        };
        let severity = match self.severity {
            Some(SeverityWord::Critical) => Severity::Critical,
            Some(SeverityWord::Warning) | None => Severity::Warning,
        };
        let url = self.webhook.or(self.heartbeat).or(self.smtp).unwrap_or_default();
        let ehlo = self.ehlo.map(|name| format!("/{name}")).unwrap_or_default();
        let spec = NotifierSpec {
            kind: kind.into(),
            severity: severity.into(),
            url: line(url)? + &ehlo,
            to: self.mail,
            from: self.from.unwrap_or_default(),
            user: self.user.unwrap_or_default(),
            no_tls: self.no_tls,
            ca_pem: self.ca.as_deref().map(input::file).transpose()?.unwrap_or_default(),
            proxy: line(self.proxy.unwrap_or_default())?,
        };
        let headers = self.header.into_iter().filter(|header| !header.is_empty());
        Ok(Loaded {
            spec: Some(spec),
            password,
            headers: headers.map(line).collect::<Result<_, _>>()?,
            template: self.template.as_deref().map(input::file).transpose()?.unwrap_or_default(),
        })
    }
}

async fn add(cx: &mut Context<'_>, given: Add) -> Result<(), Failure> {
    let Loaded { spec, password, headers, template } = given.settings.load(cx)?;
    let request = CreateNotifierRequest {
        name: given.name,
        spec,
        password,
        headers,
        template,
        request_id: request_id(),
    };
    let reply = cx.call(request).await?;
    let name = name(reply.meta.as_ref());
    cx.done(&reply, name, format!("notifier/{name} added; try it: pvc notify test {name}"))
}

impl Modify {
    fn mask(&self) -> FieldMask {
        let settings = &self.settings;
        let fields = [
            ("spec.kind", settings.format.is_some()),
            ("spec.severity", settings.severity.is_some()),
            (
                "spec.url",
                settings.smtp.is_some() || settings.webhook.is_some() || settings.heartbeat.is_some(),
            ),
            ("spec.to", !settings.mail.is_empty()),
            ("spec.from", settings.from.is_some()),
            ("spec.user", settings.user.is_some()),
            ("spec.no_tls", settings.no_tls || self.tls),
            ("spec.ca_pem", settings.ca.is_some()),
            ("spec.proxy", settings.proxy.is_some()),
            ("password", settings.has_password() || self.no_password),
            ("headers", !settings.header.is_empty()),
            ("template", settings.template.is_some()),
        ];
        let given = fields.into_iter().filter(|(_, is_given)| *is_given);
        FieldMask { paths: given.map(|(path, _)| path.to_owned()).collect() }
    }
}

/// Only the URL would change, so that alerts would go to a heartbeat's address, for example.
async fn refuse_other_kind(cx: &mut Context<'_>, given: &Modify) -> Result<(), Failure> {
    let Settings { smtp, webhook, heartbeat, .. } = &given.settings;
    let options = [("--smtp", smtp), ("--webhook", webhook), ("--heartbeat", heartbeat)];
    let Some((asked, _)) = options.into_iter().find(|(_, url)| url.is_some()) else { return Ok(()) };
    let all = cx.call(ListNotifiersRequest::default()).await?.notifiers;
    let Some(old) = all.iter().find(|notifier| name(notifier.meta.as_ref()) == given.name) else {
        return Ok(());
    };
    let own = match spec(old).kind() {
        NotifierKind::Mail => "--smtp",
        NotifierKind::Heartbeat => "--heartbeat",
        _ => "--webhook",
    };
    if asked == own {
        return Ok(());
    }
    let failure = Failure::usage(format!("notifier/{}", given.name), format!("it takes {own}, not {asked}"));
    Err(failure.help("for another kind of notifier: pvc notify add"))
}

async fn modify(cx: &mut Context<'_>, given: Modify) -> Result<(), Failure> {
    let mask = given.mask();
    if mask.paths.is_empty() {
        let failure = Failure::usage(format!("notifier/{}", given.name), "no change is given");
        return Err(failure.help("see `pvc notify modify --help`"));
    }
    refuse_other_kind(cx, &given).await?;
    let keeps_sender = !given.settings.mail.is_empty() && given.settings.from.is_none();
    let Loaded { spec, password, headers, template } = given.settings.load(cx)?;
    let name = given.name;
    let sentence = format!("notifier/{name} changed; try it: pvc notify test {name}");
    let request = UpdateNotifierRequest {
        name: name.clone(),
        spec,
        password,
        headers,
        template,
        request_id: request_id(),
        update_mask: Some(mask),
    };
    let reply = cx.call(request).await?;
    let NotifierSpec { from, to, .. } = reply.spec.clone().unwrap_or_default();
    if keeps_sender && !to.contains(&from) && !cx.global.quiet {
        cx.io.note(format!("the sender is still {from}; --from changes it"));
    }
    cx.done(&reply, &name, sentence)
}
