//! `pvc node network`.

use pvc_proto::v1::{
    ApplyLayoutRequest, ChangeNodeAddressesRequest, GetClusterStatusRequest, GetNodeRequest, Layout,
    LayoutPlan, PlanLayoutRequest,
};

use crate::args::layout::LayoutCommand;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::follow;
use crate::input::{self, Given};
use crate::output::page::Page;
use crate::spec::{self, Form};

const FORM: Form = Form {
    message: "pvc.v1.Layout",
    must_be_yaml: "layout-must-be-yaml",
    must_fit: "layout-valid",
    help: "a layout has the fields links and networks",
};

pub async fn run(cx: &mut Context<'_>, command: LayoutCommand) -> Result<(), Failure> {
    match command {
        LayoutCommand::Apply { file, nodes, dry_run, wait } => {
            let Given { text, origin } = input::read(cx, &file)?;
            let layout = Some(read(&text, &origin)?);
            let plan = cx.call(PlanLayoutRequest { layout: layout.clone(), nodes: nodes.clone() }).await?;
            let is_possible = plan.nodes.iter().all(|node| node.problem.is_empty());
            if dry_run {
                let nodes = || plan.nodes.iter().map(|node| node.node.clone()).collect();
                cx.reply(&plan, |colour| page(&plan, colour), nodes)?;
                return if is_possible { Ok(()) } else { Err(Failure::only_exit(Exit::Refused)) };
            }
            // Otherwise the cluster refuses it, or changes no host.
            if is_possible && plan.nodes.iter().any(|node| !node.unchanged) {
                if !cx.global.quiet {
                    page(&plan, false).lines().for_each(|line| cx.io.note(line));
                }
                cx.confirm(
                    "cluster",
                    "these nodes are emptied one after the other, and their hosts get these devices",
                )?;
            }
            let task = cx.call(ApplyLayoutRequest { layout, nodes, request_id: request_id() }).await?;
            follow::finish(cx, task, wait).await
        }
        LayoutCommand::Show { node } => {
            let (subject, layout) = match node {
                Some(name) => {
                    let node = cx.call(GetNodeRequest { name: name.clone(), consistency: 0 }).await?;
                    (format!("node/{name}"), node.spec.and_then(|spec| spec.layout))
                }
                None => (
                    "cluster".to_owned(),
                    cx.call(GetClusterStatusRequest {}).await?.settings.and_then(|it| it.layout),
                ),
            };
            let missing = Failure::new(Exit::NotFound, subject, "it has no layout").rule("must-exist");
            let layout = layout.ok_or_else(|| missing.help("pvc node network apply FILE"))?;
            let text = spec::write_yaml(&layout)?;
            cx.reply(
                &layout,
                |_| text,
                || layout.networks.iter().map(|network| network.name.clone()).collect(),
            )
        }
        LayoutCommand::Address { addresses, subnet, wait } => {
            cx.confirm(
                "cluster",
                "the nodes are emptied one after the other, and restart pvcd at their new addresses",
            )?;
            let (addresses, subnet) = (addresses.into_iter().collect(), subnet.unwrap_or_default());
            let task =
                cx.call(ChangeNodeAddressesRequest { addresses, subnet, request_id: request_id() }).await?;
            follow::finish(cx, task, wait).await
        }
    }
}

pub(super) fn read(text: &str, origin: &str) -> Result<Layout, Failure> {
    serde_json::from_value(spec::read_form(text, origin, &FORM)?.into())
        .map_err(|error| Failure::usage(origin, error.to_string()).rule(FORM.must_fit))
}

fn page(plan: &LayoutPlan, colour: bool) -> String {
    let page = plan.nodes.iter().fold(Page::new(colour), |page, node| {
        let losses = node.losses.iter().map(|loss| format!("loses {loss}"));
        let problem =
            Some(&node.problem).filter(|why| !why.is_empty()).map(|why| format!("not possible: {why}"));
        let lines: Vec<String> = node.devices.iter().cloned().chain(losses).chain(problem).collect();
        if node.unchanged {
            page.row(&node.node, "has this layout")
        } else {
            page.section(&node.node, &lines)
        }
    });
    page.finish()
}
