//! Generates each service's trait, server and client, with the names and signatures that tonic's generator gives them.
//! Their bodies are single calls of `src/grpc`.

use std::collections::HashSet;

use heck::ToSnakeCase as _;
use prost_build::{Comments, Method, Service, ServiceGenerator};

#[derive(Default)]
pub struct Services {
    /// The full names of the messages that implement `Payload` already.
    payloads: HashSet<String>,
}

impl ServiceGenerator for Services {
    fn generate(&mut self, service: Service, code: &mut String) {
        for method in &service.methods {
            self.payload(&method.input_proto_type, &method.input_type, code);
            self.payload(&method.output_proto_type, &method.output_type, code);
        }
        code.push_str(&client(&service));
        code.push_str(&server(&service));
    }
}

impl Services {
    fn payload(&mut self, full_name: &str, rust_type: &str, code: &mut String) {
        if self.payloads.insert(full_name.to_owned()) {
            code.push_str(&format!("crate::grpc::payload!({rust_type});\n"));
        }
    }
}

fn client(service: &Service) -> String {
    let name = &service.name;
    let module = name.to_snake_case();
    let methods: String = service.methods.iter().map(|method| client_method(service, method)).collect();
    format!(
        "pub mod {module}_client {{
            crate::grpc::client!({name}Client);
            impl<T: crate::grpc::Transport> {name}Client<T> {{ {methods} }}
        }}\n"
    )
}

fn client_method(service: &Service, method: &Method) -> String {
    let Method { name, input_type, output_type, .. } = method;
    let request = match method.client_streaming {
        true => format!("IntoStreamingRequest<Message = super::{input_type}>"),
        false => format!("IntoRequest<super::{input_type}>"),
    };
    let convert = if method.client_streaming { "into_streaming_request" } else { "into_request" };
    format!(
        "{docs} pub async fn {name}(&mut self, request: impl tonic::{request}) -> crate::grpc::Reply<{response}> {{
            self.0.{kind}({path:?}, request.{convert}()).await
        }}\n",
        docs = docs(&method.comments),
        response = received(output_type, method.server_streaming),
        kind = kind(method),
        path = path(service, method),
    )
}

fn server(service: &Service) -> String {
    let Service { name, package, proto_name, .. } = service;
    let module = name.to_snake_case();
    let docs = docs(&service.comments);
    let methods: String = service.methods.iter().map(trait_method).collect();
    let route = |method| format!("{:?} => {}({}),\n", path(service, method), kind(method), method.name);
    let routes: String = service.methods.iter().map(route).collect();
    format!(
        "pub mod {module}_server {{
            {docs} #[tonic::async_trait]
            pub trait {name}: Send + Sync + 'static {{ {methods} }}
            crate::grpc::server!({name}Server, {name}, \"{package}.{proto_name}\", {routes});
        }}\n"
    )
}

fn trait_method(method: &Method) -> String {
    let Method { name, proto_name, input_type, output_type, .. } = method;
    let docs = docs(&method.comments);
    let request = received(input_type, method.client_streaming);
    let signature = format!("{docs} async fn {name}(&self, request: tonic::Request<{request}>)");
    if !method.server_streaming {
        return format!("{signature} -> crate::grpc::Reply<super::{output_type}>;\n");
    }
    format!(
        "type {proto_name}Stream: tokio_stream::Stream<Item = Result<super::{output_type}, tonic::Status>> + Send + 'static;
        {signature} -> crate::grpc::Reply<Self::{proto_name}Stream>;\n"
    )
}

/// The type that the receiving side gets.
fn received(message: &str, is_stream: bool) -> String {
    if is_stream { format!("tonic::Streaming<super::{message}>") } else { format!("super::{message}") }
}

/// The function of `grpc::Client` and of `grpc::Incoming` for this method.
fn kind(method: &Method) -> &'static str {
    match (method.client_streaming, method.server_streaming) {
        (false, false) => "unary",
        (false, true) => "server_streaming",
        (true, false) => "client_streaming",
        (true, true) => "streaming",
    }
}

fn path(service: &Service, method: &Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

fn docs(comments: &Comments) -> String {
    let mut text = String::new();
    comments.append_with_indent(0, &mut text);
    text
}
