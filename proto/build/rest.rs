//! Generates the OpenAPI document of the public package, and the list of its methods that have an HTTP rule.

use std::error::Error;
use std::path::Path;

use prost_reflect::{DescriptorPool, ServiceDescriptor};
use rest_over_grpc::build::{DescriptorOptions, Generator, OpenApiInfo, ServiceDefinition};

use crate::openapi;

const PACKAGE: &str = "pvc.v1";

pub fn generate(descriptors: &[u8], out: &Path) -> Result<(), Box<dyn Error>> {
    let options = DescriptorOptions::new().package(PACKAGE).extern_path(".google.protobuf", "::pbjson_types");
    let version = std::env::var("CARGO_PKG_VERSION")?;
    let mut generator = Generator::builder()
        .emit_tonic_bridge(false)
        .emit_openapi_spec(Some(OpenApiInfo::new("Parallel Virtual Cluster", version)))
        .build();
    generator.add_all(ServiceDefinition::from_fds(descriptors, &options)?);
    generator.write(out)?;

    let pool = DescriptorPool::decode(descriptors)?;
    let services: Vec<ServiceDescriptor> =
        pool.services().filter(|service| service.package_name() == PACKAGE).collect();
    std::fs::write(out.join("rest.rs"), http_methods(&pool, &services)?)?;

    let bare = std::fs::read_to_string(out.join(format!("{PACKAGE}.openapi.json")))?;
    let document = openapi::finish(serde_json::from_str(&bare)?, &pool, &services)?;
    std::fs::write(out.join("openapi.json"), serde_json::to_string_pretty(&document)?)?;
    Ok(())
}

/// A macro, so that the JSON code of these messages is compiled only in the gateway.
fn http_methods(pool: &DescriptorPool, services: &[ServiceDescriptor]) -> Result<String, Box<dyn Error>> {
    let rule = pool.get_extension_by_name("google.api.http").ok_or("no file imports google.api.http")?;
    let mut rows = String::new();
    for service in services {
        for method in service.methods().filter(|method| method.options().has_extension(&rule)) {
            let path = format!("/{}/{}", service.full_name(), method.name());
            rows += &format!("{path:?}: {} => {},\n", method.input().name(), method.output().name());
        }
    }
    Ok(format!(
        "/// Calls a macro with `\"path\": Request => Response,` for each method that has an HTTP rule.
        #[macro_export]
        macro_rules! with_http_methods {{ ($apply:ident) => {{ $apply! {{ {rows} }} }}; }}"
    ))
}
