//! Tests `pvc vm modify`.

use std::sync::Arc;

use parking_lot::Mutex;
use pvc_proto::v1::{GetVmRequest, Meta, Nic, UpdateVmRequest, Vm, VmSpec};
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;

use crate::coordinator::serve_with;
use crate::home::Home;
use crate::partial::{Answer, Methods, Partial};

/// A cluster with one VM. It implements the two methods that this test needs.
#[derive(Clone)]
struct OneVm(Arc<Mutex<Vm>>);

impl Methods for OneVm {
    const SERVICE: &'static str = "pvc.v1.VmService";

    fn call(&mut self, request: http::Request<Body>) -> Answer {
        let vm = Arc::clone(&self.0);
        let get = service_fn({
            let vm = Arc::clone(&vm);
            move |_: Request<GetVmRequest>| {
                std::future::ready(Ok::<_, Status>(Response::new(vm.lock().clone())))
            }
        });
        let update = service_fn(move |request: Request<UpdateVmRequest>| {
            let request = request.into_inner();
            let mut stored = vm.lock();
            let spec = request.spec.or(request.changed_spec).or(stored.spec.clone());
            let changed = Vm { spec, ..stored.clone() };
            if !request.validate_only {
                stored.clone_from(&changed);
            }
            std::future::ready(Ok::<_, Status>(Response::new(changed)))
        });
        Box::pin(async move {
            match request.uri().path().rsplit('/').next() {
                Some("GetVm") => Ok(Grpc::new(ProstCodec::default()).unary(get, request).await),
                Some("UpdateVm") => Ok(Grpc::new(ProstCodec::default()).unary(update, request).await),
                _ => Ok(Status::unimplemented("not played here").into_http()),
            }
        })
    }
}

/// Starts a cluster with the VM web1.
async fn with_vm(home: &Home, spec: VmSpec) -> Arc<Mutex<Vm>> {
    let meta = Meta { name: "web1".into(), revision: 7, ..Meta::default() };
    let vm = Arc::new(Mutex::new(Vm { meta: Some(meta), spec: Some(spec), ..Vm::default() }));
    let server = tonic::transport::Server::builder().add_service(Partial(OneVm(Arc::clone(&vm))));
    home.connect(&serve_with(home, server).await).await;
    vm
}

#[tokio::test]
async fn fields_are_sent_and_a_note_that_is_named_like_a_field_gets_a_hint() {
    let home = Home::new();
    let vm = with_vm(&home, VmSpec::default()).await;
    let ran = home.pvc(&["vm", "modify", "web1", "--field", "machine=q35", "--field", "memory=2G"]).await;
    assert_eq!((ran.exit, ran.err.as_str()), (0, ""), "{ran:?}");
    let wanted = VmSpec { machine: "q35".into(), memory_mib: 2048, ..VmSpec::default() };
    assert_eq!(vm.lock().spec, Some(wanted));

    let ran = home.pvc(&["vm", "modify", "web1", "--set", "memory=2G", "--set", "owner=ann"]).await;
    let hint =
        "--set sets a note. To set the field memory of the spec: pvc vm modify web1 --field memory=2G\n";
    assert_eq!((ran.exit, ran.err.as_str()), (0, hint), "{ran:?}");
}

#[tokio::test]
async fn what_the_file_does_not_name_is_listed_and_asked_about() {
    let nic = Nic { mac: "52:54:00:00:00:01".into(), network: "1001".into(), ..Nic::default() };
    let spec = VmSpec { vcpus: 1, memory_mib: 64, nics: vec![nic], ..VmSpec::default() };
    let home = Home::new();
    let vm = with_vm(&home, spec).await;
    let file = home.write("web1.yaml", "vcpus: 2\nmemory: 64\n");
    let nics = || vm.lock().spec.as_ref().map_or(0, |spec| spec.nics.len());

    let ran = home.pvc(&["vm", "modify", "web1", "-f", &file, "--dry-run"]).await;
    let told = "vm/web1 could be changed:\n  - NIC 52:54:00:00:00:01 (network 1001)\n  ~ vcpus: 1 → 2\n";
    assert_eq!((ran.exit, ran.out.as_str(), nics()), (0, told, 1), "{ran:?}");

    let ran = home.pvc(&["vm", "modify", "web1", "-f", &file]).await;
    assert_eq!((ran.exit, nics()), (2, 1), "there is nobody to ask: {ran:?}");
    assert!(ran.err.contains("- NIC 52:54:00:00:00:01") && ran.err.contains("use -y"), "{ran:?}");

    let ran = home.pvc(&["vm", "modify", "web1", "-f", &file, "-y"]).await;
    assert_eq!((ran.exit, ran.out.as_str(), nics()), (0, "vm/web1 changed\n", 0), "{ran:?}");
    let ran = home.pvc(&["vm", "modify", "web1", "-f", &file]).await;
    assert_eq!(ran.exit, 0, "nothing is lost, so nothing is asked: {ran:?}");

    let empty = home.write("empty.yaml", "# nothing\n");
    let ran = home.pvc(&["vm", "modify", "web1", "-f", &empty, "-y"]).await;
    assert!(ran.exit == 2 && ran.err.contains("it is empty"), "{ran:?}");
}
