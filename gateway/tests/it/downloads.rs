//! A volume as a plain body.

use crate::fake::{VOLUME, gateway};
use crate::http::{Answer, ask};

async fn download(target: &str, headers: &str) -> Answer {
    let headers = format!("Accept: application/octet-stream\r\n{headers}");
    ask(gateway().await.address, "GET", &format!("/api/v1/volumes/{target}"), &headers, "").await
}

#[tokio::test]
async fn holes_arrive_as_zeroes() {
    let answer = download("good/content", "").await;
    assert_eq!((answer.status, answer.body.as_str()), (200, VOLUME));
    assert!(answer.head.contains(&format!("content-length: {}", VOLUME.len())), "{}", answer.head);
}

#[tokio::test]
async fn only_a_snapshot_is_resumed() {
    let resumed = download("good/content?snapshot=s", "Range: bytes=3-\r\n").await;
    assert_eq!((resumed.status, resumed.body.as_str()), (206, &VOLUME[3..]));
    assert!(resumed.head.contains("content-range: bytes 3-11/12"), "{}", resumed.head);
    assert_eq!(download("good/content?snapshot=s", "Range: bytes=12-\r\n").await.status, 416);
    let whole = download("good/content", "Range: bytes=3-\r\n").await;
    assert_eq!((whole.status, whole.body.as_str()), (200, VOLUME));
    assert_eq!(download("good/content?offset=3", "").await.status, 400);
}

#[tokio::test]
async fn a_failed_download_never_has_its_full_length() {
    let gateway = gateway().await;
    for name in ["changed", "damaged"] {
        let target = format!("/api/v1/volumes/{name}/content");
        let bytes =
            crate::http::raw(gateway.address, "GET", &target, "Accept: application/octet-stream\r\n").await;
        assert!(!bytes.ends_with(VOLUME.as_bytes()), "{name}");
        assert!(
            bytes.is_empty() || bytes.starts_with(b"HTTP/1.1 200"),
            "{}",
            String::from_utf8_lossy(&bytes)
        );
    }
}
