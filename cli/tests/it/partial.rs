//! Serves only those methods of a service that a test needs.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

pub type Answer = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

pub trait Methods {
    const SERVICE: &'static str;

    fn call(&mut self, request: http::Request<Body>) -> Answer;
}

#[derive(Clone)]
pub struct Partial<M>(pub M);

impl<M: Methods> NamedService for Partial<M> {
    const NAME: &'static str = M::SERVICE;
}

impl<M: Methods> Service<http::Request<Body>> for Partial<M> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Answer {
        self.0.call(request)
    }
}
