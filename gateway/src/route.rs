//! Finds the method of the API for an HTTP request, by the `google.api.http` rules of the .proto files.

use pvc_proto::Method;
use pvc_proto::method::HttpRule;

pub struct Route<'p> {
    pub method: &'static Method,
    pub rule: HttpRule,
    pub variables: Vec<Variable<'p>>,
}

/// A segment of the path that is a field of the request.
pub struct Variable<'p> {
    pub field: &'static str,
    /// Still percent-encoded.
    pub value: &'p str,
}

impl<'p> Route<'p> {
    pub fn find(verb: &http::Method, path: &'p str) -> Option<Self> {
        pvc_proto::methods().iter().find_map(|method| {
            let rule = method.http.filter(|rule| rule.verb == verb.as_str())?;
            Some(Route { method, rule, variables: variables(rule.path, path)? })
        })
    }
}

/// Matches a path like "/api/v1/vms/web1:start" with a template like "/api/v1/vms/{name}:start".
fn variables<'p>(template: &'static str, path: &'p str) -> Option<Vec<Variable<'p>>> {
    let verb = custom_verb(path);
    if verb != custom_verb(template) {
        return None;
    }
    let mut segments = path.strip_suffix(verb)?.split('/');
    let mut variables = Vec::new();
    for pattern in template.strip_suffix(verb)?.split('/') {
        let value = segments.next()?;
        match pattern.strip_circumfix('{', '}') {
            Some(field) if !value.is_empty() => variables.push(Variable { field, value }),
            None if pattern == value => {}
            _ => return None,
        }
    }
    segments.next().is_none().then_some(variables)
}

/// ":start", or nothing.
fn custom_verb(path: &str) -> &str {
    let end = &path[path.rfind([':', '/']).unwrap_or_default()..];
    if end.starts_with(':') && end != ":" { end } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_route_hides_another() {
        for method in pvc_proto::methods() {
            let Some(rule) = method.http else { continue };
            let path = rule.path.replace(['{', '}'], "");
            let route = Route::find(&rule.verb.parse().unwrap(), &path).expect(rule.path);
            assert_eq!(route.method.path, method.path);
            assert_eq!(route.variables.len(), rule.path.matches('{').count());
            assert!(route.variables.iter().all(|variable| variable.field == variable.value));
        }
    }

    #[test]
    fn a_path_must_match_as_a_whole() {
        for path in ["", "/api/v1/vms/", "/api/v1/vms//why", "/api/v1/vms/a:start", "/api/v1/vms/a/why/not"] {
            assert!(Route::find(&http::Method::GET, path).is_none(), "{path}");
        }
    }
}
