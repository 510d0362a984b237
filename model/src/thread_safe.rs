//! Proves `Send` and `Sync` of a large struct once.

/// Implements `Send` and `Sync` for a struct, given all its fields. It does not compile if a field is missing or lacks one
/// of these traits.
///
/// Without explicit impls, rustc derives both again in each `async_trait` method, from all types that the struct can reach.
#[macro_export]
macro_rules! thread_safe {
    ($name:ident { $($field:ident),+ $(,)? }) => {
        const _: fn(&$name) = |$name { $($field),+ }| {
            fn is_thread_safe<T: Send + Sync>(_: &T) {}
            $(is_thread_safe($field);)+
        };
        // SAFETY: the pattern above names every field, and each is Send.
        unsafe impl Send for $name {}
        // SAFETY: the pattern above names every field, and each is Sync.
        unsafe impl Sync for $name {}
    };
}
