//! The result of a decision: objects to store, objects to delete, and the object to answer with.

use std::fmt;

use crate::Meta;
use crate::name::Name;

macro_rules! define {
    ($($collection:ident: $object:ident($type:ty), $map:ident, $stored:literal, $noun:literal, $restore:ident;)*) => {
        /// The collections of the store. Their table is in `collections.rs`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Collection {
            $($collection,)*
        }

        impl Collection {
            pub const ALL: &[Collection] = &[$(Collection::$collection),*];

            /// The collection's name in the store's keys. It never changes after a release.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Collection::$collection => $stored,)*
                }
            }

            /// The first part of a subject: "vm" in "vm/web1".
            pub fn noun(self) -> &'static str {
                match self {
                    $(Collection::$collection => $noun,)*
                }
            }

            /// Whether a restore includes the objects. The rest is useless in another cluster: nodes must join,
            /// old tokens must not become valid again, tasks and faults belong to the past, and the upstream
            /// routers must be configured again.
            pub fn is_restored(self) -> bool {
                match self {
                    $(Collection::$collection => define!(@$restore),)*
                }
            }
        }

        /// Any stored object.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Object {
            $($object($type),)*
        }

        impl Object {
            pub fn collection(&self) -> Collection {
                match self {
                    $(Object::$object(_) => Collection::$collection,)*
                }
            }

            pub fn meta(&self) -> &Meta {
                match self {
                    $(Object::$object(object) => &object.meta,)*
                }
            }

            pub fn meta_mut(&mut self) -> &mut Meta {
                match self {
                    $(Object::$object(object) => &mut object.meta,)*
                }
            }
        }
    };
    (@restored) => { true };
    (@left) => { false };
}
crate::collections!(define);

impl Collection {
    pub fn from_str_opt(text: &str) -> Option<Collection> {
        Collection::ALL.iter().copied().find(|collection| collection.as_str() == text)
    }
}

impl Object {
    pub fn key(&self) -> ObjectKey {
        ObjectKey { collection: self.collection(), name: self.meta().name.clone() }
    }

    fn has_key(&self, key: &ObjectKey) -> bool {
        self.meta().name == key.name && self.collection() == key.collection
    }
}

/// Identifies a stored object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    pub collection: Collection,
    pub name: Name,
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.collection.as_str(), self.name)
    }
}

/// The changes that a decision makes. All of them are applied, or none. If a key is put twice, the later
/// value counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    puts: Vec<Object>,
    deletes: Vec<ObjectKey>,
    /// The object that the caller gets as the answer.
    pub reply: Option<ObjectKey>,
    /// For the audit log: a short description such as "start vm/web1". Empty: the change is not logged there.
    pub summary: String,
}

impl Changes {
    pub fn new(summary: impl Into<String>) -> Self {
        Changes { summary: summary.into(), ..Changes::default() }
    }

    pub fn put(&mut self, object: Object) {
        let key = object.key();
        self.puts.retain(|o| !o.has_key(&key));
        self.deletes.retain(|k| *k != key);
        self.puts.push(object);
    }

    pub fn delete(&mut self, key: ObjectKey) {
        self.puts.retain(|o| !o.has_key(&key));
        self.deletes.retain(|k| *k != key);
        self.deletes.push(key);
    }

    #[must_use]
    pub fn replying(mut self, key: ObjectKey) -> Self {
        self.reply = Some(key);
        self
    }

    pub fn puts(&self) -> &[Object] {
        &self.puts
    }

    pub fn deletes(&self) -> &[ObjectKey] {
        &self.deletes
    }

    /// True if there is nothing to commit. A decision that finds everything in order writes no log entry.
    pub fn is_empty(&self) -> bool {
        self.puts.is_empty() && self.deletes.is_empty()
    }
}
