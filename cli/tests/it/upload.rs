//! Tests how `pvc` sends a file to coordinators that take a stream, break it, or know none.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::StreamExt as _;
use parking_lot::Mutex;
use pvc_proto::v1::{
    CreateVolumeRequest, GetTaskRequest, GetVolumeRequest, Import, Meta, Task, UploadVolumeRequest,
    UploadVolumeResponse, Volume, VolumePhase, VolumeSpec, VolumeStatus,
};
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;

use crate::coordinator::serve_with;
use crate::home::Home;
use crate::partial::{Answer, Methods, Partial};

const MIB: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq)]
enum Streams {
    Work,
    Unknown,
    /// After 3 MiB, the stream breaks.
    Break,
    /// After 3 MiB, the node dies, and has only 1 MiB afterwards.
    LoseData,
}

struct Received {
    streams: Streams,
    file: Vec<u8>,
    single_calls: usize,
}

impl Received {
    fn take(&mut self, piece: &UploadVolumeRequest, streamed: bool) -> Result<UploadVolumeResponse, Status> {
        assert_eq!(piece.uid, "u1");
        self.single_calls += usize::from(!streamed);
        match self.streams {
            Streams::Break if streamed && self.file.len() == 3 * MIB => {
                return Err(Status::unavailable("cut"));
            }
            Streams::LoseData if self.file.len() == 3 * MIB => {
                self.streams = Streams::Work;
                self.file.truncate(MIB);
            }
            _ => {}
        }
        if piece.offset == self.file.len() as u64 {
            self.file.extend(&piece.data);
        }
        Ok(UploadVolumeResponse { received_bytes: self.file.len() as u64, ..Default::default() })
    }
}

#[derive(Clone)]
struct OneVolume(Arc<Mutex<Received>>);

impl Methods for OneVolume {
    const SERVICE: &'static str = "pvc.v1.VolumeService";

    fn call(&mut self, request: http::Request<Body>) -> Answer {
        let create = service_fn(|_: Request<CreateVolumeRequest>| {
            let meta = Meta { name: "t1".into(), ..Meta::default() };
            ready(Ok::<_, Status>(Response::new(Task {
                meta: Some(meta),
                subject_uid: "u1".into(),
                ..Task::default()
            })))
        });
        let received = self.0.clone();
        let single = service_fn(move |piece: Request<UploadVolumeRequest>| {
            ready(received.lock().take(piece.get_ref(), false).map(Response::new))
        });
        let received = self.0.clone();
        let stream = service_fn(move |pieces: Request<Streaming<UploadVolumeRequest>>| {
            let received = received.clone();
            let answers = pieces.into_inner().map(move |piece| received.lock().take(&piece?, true));
            ready(Ok::<_, Status>(Response::new(answers)))
        });
        let has_streams = self.0.lock().streams != Streams::Unknown;
        Box::pin(async move {
            Ok(match request.uri().path().rsplit('/').next() {
                Some("CreateVolume") => Grpc::new(ProstCodec::default()).unary(create, request).await,
                Some("UploadVolume") => Grpc::new(ProstCodec::default()).unary(single, request).await,
                Some("StreamVolumeUpload") if has_streams => {
                    Grpc::new(ProstCodec::default()).streaming(stream, request).await
                }
                _ => Status::unimplemented("").into_http(),
            })
        })
    }
}

#[tokio::test]
async fn the_whole_file_arrives_and_only_its_ends_need_single_calls() {
    let file: String = (0..MIB).map(|line| format!("{line:07}\n")).collect();
    for (streams, single_calls) in [
        (Streams::Work, 2..=2),
        (Streams::Unknown, 8..=8),
        (Streams::Break, 3..=6),
        (Streams::LoseData, 3..=9),
    ] {
        let home = Home::new();
        let received = Arc::new(Mutex::new(Received { streams, file: Vec::new(), single_calls: 0 }));
        let server = tonic::transport::Server::builder().add_service(Partial(OneVolume(received.clone())));
        home.connect(&serve_with(&home, server).await).await;
        let ran = home.pvc(&["image", "add", "a", &home.write("disk", &file), "--no-wait"]).await;
        assert_eq!(ran.exit, 0, "{ran:?}");
        let received = received.lock();
        assert!(received.file == file.as_bytes());
        assert!(single_calls.contains(&received.single_calls), "{}", received.single_calls);
    }
}

/// The volumes or the tasks of a cluster in which the import of a VM is filling a volume.
#[derive(Clone)]
struct Importing<const TASKS: bool>;

impl<const TASKS: bool> Methods for Importing<TASKS> {
    const SERVICE: &'static str = if TASKS { "pvc.v1.TaskService" } else { "pvc.v1.VolumeService" };

    fn call(&mut self, request: http::Request<Body>) -> Answer {
        let volume = service_fn(|_: Request<GetVolumeRequest>| {
            let import = Some(Import { raw: true, ..Import::default() });
            let spec = Some(VolumeSpec { pool: "shared".into(), import, ..VolumeSpec::default() });
            let status = Some(VolumeStatus {
                phase: VolumePhase::Creating.into(),
                task: "t1".into(),
                ..VolumeStatus::default()
            });
            ready(Ok::<_, Status>(Response::new(Volume { spec, status, ..Volume::default() })))
        });
        let task = service_fn(|_: Request<GetTaskRequest>| {
            ready(Ok::<_, Status>(Response::new(Task { kind: "vm.import".into(), ..Task::default() })))
        });
        Box::pin(async move {
            Ok(match request.uri().path().rsplit('/').next() {
                Some("CreateVolume") => Status::already_exists("the name is taken").into_http(),
                Some("GetVolume") => Grpc::new(ProstCodec::default()).unary(volume, request).await,
                Some("GetTask") => Grpc::new(ProstCodec::default()).unary(task, request).await,
                _ => Status::failed_precondition("the volume is another task's").into_http(),
            })
        })
    }
}

#[tokio::test]
async fn a_file_does_not_go_into_a_volume_that_another_kind_of_task_fills() {
    let home = Home::new();
    let server = tonic::transport::Server::builder()
        .add_service(Partial(Importing::<false>))
        .add_service(Partial(Importing::<true>));
    home.connect(&serve_with(&home, server).await).await;
    let ran = home.pvc(&["storage", "volume", "import", "a", &home.write("disk", "data"), "--raw"]).await;
    assert_eq!(ran.exit, 9, "{ran:?}");
}

/// Another command has completed the volume, so uploads are refused. The flag records a call of DeleteVolume.
#[derive(Clone, Default)]
struct Completed(Arc<AtomicBool>);

impl Methods for Completed {
    const SERVICE: &'static str = "pvc.v1.VolumeService";

    fn call(&mut self, request: http::Request<Body>) -> Answer {
        let create = service_fn(|_: Request<CreateVolumeRequest>| {
            ready(Ok::<_, Status>(Response::new(Task { subject_uid: "u1".into(), ..Task::default() })))
        });
        let volume = service_fn(|_: Request<GetVolumeRequest>| {
            let meta = Some(Meta { uid: "u1".into(), ..Meta::default() });
            let status = Some(VolumeStatus { phase: VolumePhase::Ready.into(), ..VolumeStatus::default() });
            ready(Ok::<_, Status>(Response::new(Volume { meta, status, ..Volume::default() })))
        });
        self.0.fetch_or(request.uri().path().ends_with("/DeleteVolume"), Ordering::Relaxed);
        Box::pin(async move {
            Ok(match request.uri().path().rsplit('/').next() {
                Some("CreateVolume") => Grpc::new(ProstCodec::default()).unary(create, request).await,
                Some("GetVolume") => Grpc::new(ProstCodec::default()).unary(volume, request).await,
                _ => Status::failed_precondition("it does not wait for a file").into_http(),
            })
        })
    }
}

#[tokio::test]
async fn a_refused_upload_deletes_no_complete_volume() {
    let home = Home::new();
    let volumes = Completed::default();
    let server = tonic::transport::Server::builder().add_service(Partial(volumes.clone()));
    home.connect(&serve_with(&home, server).await).await;
    let ran = home.pvc(&["storage", "volume", "import", "a", &home.write("disk", "data"), "--raw"]).await;
    assert_eq!(ran.exit, 4, "{ran:?}");
    assert!(!volumes.0.load(Ordering::Relaxed));
}
