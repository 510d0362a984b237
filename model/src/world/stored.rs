//! The maps of [`World`]: one for each collection, all used in the same way.

use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use imbl::OrdMap;

use super::World;
use crate::Meta;
use crate::change::{Collection, Object, ObjectKey};
use crate::name::Name;

/// The place of a collection in [`World`].
trait Shelf<T: Send + Sync> {
    fn put(&mut self, name: Name, object: Arc<T>);
    fn delete(&mut self, name: &Name);
    fn find(&self, name: &Name) -> Option<&Arc<T>>;
    fn after<'a>(&'a self, name: Option<Name>) -> impl Iterator<Item = &'a Arc<T>> + Send
    where
        T: 'a;
    /// Whether one is an unchanged clone of the other.
    fn is(&self, other: &Self) -> bool;
}

impl<T: Send + Sync> Shelf<T> for OrdMap<Name, Arc<T>> {
    fn put(&mut self, name: Name, object: Arc<T>) {
        self.insert(name, object);
    }

    fn delete(&mut self, name: &Name) {
        self.remove(name);
    }

    fn find(&self, name: &Name) -> Option<&Arc<T>> {
        self.get(name)
    }

    fn after<'a>(&'a self, name: Option<Name>) -> impl Iterator<Item = &'a Arc<T>> + Send
    where
        T: 'a,
    {
        self.range::<_, Name>((name.map_or(Unbounded, Excluded), Unbounded)).map(|(_, object)| object)
    }

    fn is(&self, other: &Self) -> bool {
        self.ptr_eq(other)
    }
}

/// The cluster has only one object.
impl<T: Send + Sync> Shelf<T> for Option<Arc<T>> {
    fn put(&mut self, _: Name, object: Arc<T>) {
        *self = Some(object);
    }

    fn delete(&mut self, _: &Name) {
        *self = None;
    }

    fn find(&self, _: &Name) -> Option<&Arc<T>> {
        self.as_ref()
    }

    fn after<'a>(&'a self, name: Option<Name>) -> impl Iterator<Item = &'a Arc<T>> + Send
    where
        T: 'a,
    {
        self.iter().filter(move |_| name.is_none())
    }

    fn is(&self, other: &Self) -> bool {
        self.as_ref().map(Arc::as_ptr) == other.as_ref().map(Arc::as_ptr)
    }
}

/// A type of object that has a collection.
pub trait Stored: Sized + Send + Sync + 'static {
    const COLLECTION: Collection;

    fn meta(&self) -> &Meta;
    fn find<'w>(world: &'w World, name: &Name) -> Option<&'w Arc<Self>>;
    /// All objects, sorted by name.
    fn all(world: &World) -> impl Iterator<Item = &Arc<Self>> + Send {
        Self::after(world, None)
    }
    /// Those whose names come after this one.
    fn after(world: &World, name: Option<Name>) -> impl Iterator<Item = &Arc<Self>> + Send;
    /// The object, if it is of this type.
    fn of(object: &Object) -> Option<&Self>;
}

macro_rules! define {
    ($($collection:ident: $object:ident($type:ty), $map:ident, $stored:literal, $noun:literal, $restore:ident;)*) => {
        impl World {
            pub(super) fn insert(&mut self, object: Object) {
                match object {
                    $(Object::$object(object) => Shelf::put(&mut self.$map, object.meta.name.clone(), Arc::new(object)),)*
                }
            }

            pub(super) fn remove(&mut self, key: &ObjectKey) {
                match key.collection {
                    $(Collection::$collection => Shelf::delete(&mut self.$map, &key.name),)*
                }
            }

            /// Whether the collection may have changed since `older`. This takes constant time.
            pub fn has_changed(&self, older: &World, collection: Collection) -> bool {
                match collection {
                    $(Collection::$collection => !Shelf::is(&self.$map, &older.$map),)*
                }
            }

            /// The metadata of any object.
            pub fn meta(&self, key: &ObjectKey) -> Option<&Meta> {
                match key.collection {
                    $(Collection::$collection => Shelf::find(&self.$map, &key.name).map(|object| &object.meta),)*
                }
            }
        }

        $(impl Stored for $type {
            const COLLECTION: Collection = Collection::$collection;

            fn meta(&self) -> &Meta {
                &self.meta
            }

            fn find<'w>(world: &'w World, name: &Name) -> Option<&'w Arc<Self>> {
                Shelf::find(&world.$map, name)
            }

            fn after(world: &World, name: Option<Name>) -> impl Iterator<Item = &Arc<Self>> + Send {
                Shelf::after(&world.$map, name)
            }

            fn of(object: &Object) -> Option<&Self> {
                if let Object::$object(object) = object { Some(object) } else { None }
            }
        })*
    };
}
crate::collections!(define);
