//! Model → message → bytes → message → model changes nothing, for every object that the model can hold.

use proptest::prelude::*;
use pvc_model::command::{MigrationEvent, MigrationReport, VmReport, VolumeReport};
use pvc_model::{Object, Uid};
use pvc_proto::convert::{self, FieldPath, decode_object, encode_object};
use pvc_proto::v1;

use crate::generate::object;

macro_rules! define {
    ($($collection:ident: $object:ident($type:ty), $map:ident, $stored:literal, $noun:literal, $restore:ident;)*) => {
        fn by_message(object: &Object) -> Object {
            match object {
                $(Object::$object(object) => {
                    Object::$object(<$type>::try_from(&v1::$object::from(object)).unwrap())
                })*
            }
        }
    };
}
pvc_model::collections!(define);

proptest! {
    #[test]
    fn by_way_of_the_disk(object in object()) {
        let key = object.key();
        let bytes = encode_object(&object);
        let back = decode_object(key.collection, &bytes, object.meta().revision);
        prop_assert_eq!(back.unwrap(), object);
    }

    /// Messages between processes contain the revision.
    #[test]
    fn by_way_of_the_wire(object in object()) {
        prop_assert_eq!(by_message(&object), object);
    }

    /// Stored bytes do not contain the revision. The same object always gives the same bytes.
    #[test]
    fn stored_bytes_hold_no_revision(object in object(), revision in any::<u64>()) {
        let bytes = encode_object(&object);
        let later = decode_object(object.key().collection, &bytes, revision).unwrap();
        prop_assert_eq!(encode_object(&later), bytes);
    }
}

#[test]
fn reports_arrive_as_they_were_sent() {
    let observed =
        v1::Observed { node: "hv1".into(), phase: v1::VmPhase::Running.into(), ..v1::Observed::default() };
    let at = FieldPath::new("node/hv1");
    let vm = VmReport {
        uid: Uid::from_random(7),
        observed: Some(convert::observed(&at, &observed).unwrap()),
        migration: Some(MigrationReport {
            task: "t-1".parse().unwrap(),
            event: MigrationEvent::Arrived,
            address: "10.0.0.2".into(),
            error: "none".into(),
            cost: "paused for 84 ms".into(),
        }),
        facts: None,
        disk_move: Some(pvc_model::disk_move::DiskMoveReport {
            task: "t-2".parse().unwrap(),
            phase: pvc_model::disk_move::DiskMovePhase::Copying,
            error: "full".into(),
        }),
    };
    assert_eq!(convert::vm_report(&at, &(&vm).into()), Ok(vm));
    let status = v1::VolumeStatus {
        phase: v1::VolumePhase::Ready.into(),
        size_bytes: 4096,
        ..v1::VolumeStatus::default()
    };
    let volume = VolumeReport {
        name: "web1-root".parse().unwrap(),
        uid: Uid::from_random(8),
        status: convert::volume_status(&at, &status).unwrap(),
        deleted: true,
    };
    assert_eq!(convert::volume_report(&at, &(&volume).into()), Ok(volume));
}
