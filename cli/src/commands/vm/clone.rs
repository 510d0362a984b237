//! `pvc vm clone`.

use pvc_proto::v1::CloneVmRequest;

use super::get;
use crate::args::vm_copy;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;
use crate::{follow, spec};

pub async fn run(cx: &mut Context<'_>, clone: vm_copy::Clone) -> Result<(), Failure> {
    let vm_copy::Clone { vm, new_name, start, nics, wait } = clone;
    let nics = nics.iter().map(|nic| spec::nic::nic(nic)).collect::<Result<_, _>>()?;
    let request = CloneVmRequest {
        name: vm.clone(),
        new_name: new_name.clone(),
        start,
        nics,
        request_id: request_id(),
    };
    let task = cx.call(request).await?;
    if start || wait.no_wait {
        return follow::finish(cx, task, wait).await;
    }
    follow::succeeded(cx, task).await?;
    let clone = get(cx, &new_name).await?;
    cx.done(&clone, &new_name, format!("vm/{new_name} cloned from vm/{vm}"))
}
