//! What browsers need: pages, and a session cookie.

use pvc_identity::ApiToken;

use crate::fake;
use crate::http::ask_bare;

#[tokio::test]
async fn pages_need_no_token_and_stay_within_their_folder() {
    let gateway = fake::gateway().await.address;
    for path in ["/", "/vms/web1", "/../it/main.rs", "/%2e%2e/it/main.rs"] {
        let page = ask_bare(gateway, "GET", path, "", "").await;
        assert!(page.status == 200 && page.body.contains("the interface"), "{path}: {}", page.body);
        assert!(page.head.contains("script-src 'self'") && page.head.contains("no-store"), "{}", page.head);
    }
    assert_eq!(ask_bare(gateway, "GET", "/assets/old.js", "", "").await.status, 404);
    assert_eq!(ask_bare(gateway, "GET", "/api/v1/vms", "", "").await.status, 401);
}

#[tokio::test]
async fn the_manual_runs_only_its_own_scripts_and_is_not_the_interface() {
    let gateway = fake::gateway().await.address;
    for path in ["/manual/", "/manual/index.html"] {
        let page = ask_bare(gateway, "GET", path, "", "").await;
        assert!(page.body.contains("the manual"), "{path}: {}", page.body);
        assert!(
            page.head.contains("script-src 'self';") && page.head.contains("worker-src"),
            "{}",
            page.head
        );
    }
    assert_eq!(ask_bare(gateway, "GET", "/manual/missing.html", "", "").await.status, 404);
}

#[tokio::test]
async fn a_token_becomes_a_cookie_for_our_own_pages() {
    let gateway = fake::gateway().await.address;
    let token = ApiToken::generate().expose();
    let body = format!(r#"{{"token": " {token}\n"}}"#);
    let sign_in = |headers| ask_bare(gateway, "POST", "/api/v1/session", headers, &body);
    assert_eq!(sign_in("Origin: https://other\r\n").await.status, 403);
    let head = sign_in("Origin: https://pvc\r\n").await.head;
    assert!(
        head.contains(&format!("__Host-pvc={token}; Secure; HttpOnly; SameSite=Strict").to_lowercase()),
        "{head}"
    );

    for (site, status) in [("same-origin", 200), ("same-site", 401)] {
        let headers = format!("Cookie: __Host-pvc={token}\r\nSec-Fetch-Site: {site}\r\n");
        assert_eq!(ask_bare(gateway, "GET", "/api/v1/vms/web1", &headers, "").await.status, status);
    }
    assert!(ask_bare(gateway, "DELETE", "/api/v1/session", "", "").await.head.contains("max-age=0"));
}
