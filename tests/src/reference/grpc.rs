//! Generates `docs/reference/grpc.md` from the compiled descriptors of the `.proto` files and the list of services
//! below.

use std::fmt::Write as _;

use glockwork_proto::{AGENT_DESCRIPTORS, FENCE_DESCRIPTORS, NODE_DESCRIPTORS, SERVER_DESCRIPTORS};

use super::page::{cell, paragraphs, slug};
use super::schema::{Call, Content, Field, FieldKind, File, Payload, Service, Type, files};
use super::{Page, ReferenceError};

/// The facts about a service that its `.proto` file does not state.
struct ServiceInfo {
    service: &'static str,
    served_by: &'static str,
    used_by: &'static str,
    /// Whether only servers use the service.
    is_internal: bool,
}

const LOCK_SERVER: &str = "lock server";

/// All services, in the order of the page.
const SERVICES: [ServiceInfo; 20] = [
    public(
        "Cluster",
        LOCK_SERVER,
        "clients, and operators through `dlm`",
    ),
    public("Lease", LOCK_SERVER, "clients"),
    public("Eviction", LOCK_SERVER, "mounts that want to rejoin"),
    public("Link", LOCK_SERVER, "clients that hold locks"),
    public("Lock", LOCK_SERVER, "operators through `dlm purge`"),
    public(
        "Inspect",
        LOCK_SERVER,
        "tools that inspect locks, such as `dlm` and the web page",
    ),
    public(
        "Waits",
        LOCK_SERVER,
        "users and programs that query the wait-for graph",
    ),
    public("Elections", LOCK_SERVER, "observers of an election"),
    public("Volumes", LOCK_SERVER, "`fs-node add` and its mounts"),
    public("Replays", LOCK_SERVER, "nodes that replay a journal"),
    public(
        "Rights",
        LOCK_SERVER,
        "nodes and container fencers, to check their callers' permissions",
    ),
    public("Fault", LOCK_SERVER, "tests through `dlm fault`"),
    public(
        "Node",
        "filesystem node",
        "tools that control nodes, such as `dlm node` and `dlm workload`",
    ),
    public(
        "Fence",
        "container fencer",
        "lock servers through `dlm fence call`",
    ),
    public("Agent", "agent (`dlm agent`)", "programs that hold a lock"),
    public("Failures", "lock server", "`dlm workload`"),
    public("Diagnostics", "filesystem node", "`dlm workload`"),
    internal("Peer"),
    internal("Founding"),
    internal("Silence"),
];

const fn public(
    service: &'static str,
    served_by: &'static str,
    used_by: &'static str,
) -> ServiceInfo {
    ServiceInfo {
        service,
        served_by,
        used_by,
        is_internal: false,
    }
}

const fn internal(service: &'static str) -> ServiceInfo {
    ServiceInfo {
        service,
        served_by: LOCK_SERVER,
        used_by: "other lock servers (**internal**)",
        is_internal: true,
    }
}

/// The page's introduction. Its examples use a server that was started without arguments.
const HEAD: &str = include_str!("grpc_head.md");

pub(super) fn page() -> Result<Page, ReferenceError> {
    let files = sorted_files()?;
    let mut text = HEAD.to_owned();
    append_index(&files, &mut text)?;
    for file in &files {
        append_file(file, &mut text)?;
    }
    Ok(Page {
        name: "grpc.md".into(),
        text,
    })
}

/// Returns all files, in the order of `SERVICES`.
fn sorted_files() -> Result<Vec<File>, ReferenceError> {
    let mut all = Vec::new();
    for encoded in [
        SERVER_DESCRIPTORS,
        NODE_DESCRIPTORS,
        FENCE_DESCRIPTORS,
        AGENT_DESCRIPTORS,
    ] {
        all.extend(files(encoded)?);
    }
    let mut keyed = Vec::new();
    for file in all {
        let mut places = Vec::new();
        for service in &file.services {
            places.push(find(service)?.0);
        }
        keyed.push((places.into_iter().min(), file));
    }
    // A file without a service comes last.
    keyed.sort_by_key(|&(place, _)| place.unwrap_or(SERVICES.len()));
    Ok(keyed.into_iter().map(|(_, file)| file).collect())
}

fn find(service: &Service) -> Result<(usize, &'static ServiceInfo), ReferenceError> {
    let mut listed = SERVICES.iter().enumerate();
    listed
        .find(|(_, info)| info.service == service.name)
        .ok_or_else(|| ReferenceError::UnknownService(service.name.clone()))
}

fn append_index(files: &[File], text: &mut String) -> Result<(), ReferenceError> {
    text.push_str(
        "\n## Services\n\n| service | served by | used by | calls |\n|---|---|---|---|\n",
    );
    for service in files.iter().flat_map(|file| &file.services) {
        let (_, info) = find(service)?;
        let calls = service.calls.iter().map(|call| {
            let anchor = slug(&call_heading(service, call));
            format!("[{}](#{anchor})", call.name)
        });
        let calls: Vec<String> = calls.collect();
        let _ = writeln!(
            text,
            "| [{}](#{}) | {} | {} | {} |",
            service.name,
            slug(&service_heading(service)),
            info.served_by,
            info.used_by,
            calls.join(", ")
        );
    }
    Ok(())
}

fn append_file(file: &File, text: &mut String) -> Result<(), ReferenceError> {
    let _ = write!(text, "\n## {}\n", file.name);
    append_comment(&file.about, text);
    let names = file.types.iter().map(|one| {
        let anchor = slug(&type_heading(one));
        format!("[{}](#{anchor})", one.name)
    });
    let names: Vec<String> = names.collect();
    let _ = write!(text, "\nMessages and enums: {}.\n", names.join(", "));
    for service in &file.services {
        append_service(service, text)?;
    }
    for one in &file.types {
        append_type(one, text);
    }
    Ok(())
}

fn append_service(service: &Service, text: &mut String) -> Result<(), ReferenceError> {
    let (_, info) = find(service)?;
    let _ = write!(
        text,
        "\n### {}\n\nServed by the {}. Used by {}.\n",
        service_heading(service),
        info.served_by,
        if info.is_internal {
            "other lock servers only. It is **internal**, and may change between versions"
        } else {
            info.used_by
        }
    );
    append_comment(&service.about, text);
    for call in &service.calls {
        let _ = write!(
            text,
            "\n#### {}\n\n{} → {}\n",
            call_heading(service, call),
            payload(&call.request),
            payload(&call.reply)
        );
        append_comment(&call.about, text);
    }
    Ok(())
}

fn append_type(one: &Type, text: &mut String) {
    let _ = write!(text, "\n### {}\n", type_heading(one));
    append_comment(&one.about, text);
    match &one.content {
        Content::Message(fields) if fields.is_empty() => text.push_str("\nNo fields.\n"),
        Content::Message(fields) => {
            text.push_str("\n| field | number | type | |\n|---|---|---|---|\n");
            for field in fields {
                append_field(field, text);
            }
        }
        Content::Enum(values) => {
            text.push_str("\n| value | number | |\n|---|---|---|\n");
            for value in values {
                let about = cell(&value.about);
                let _ = writeln!(text, "| `{}` | {} | {about} |", value.name, value.number);
            }
        }
    }
}

fn append_field(field: &Field, text: &mut String) {
    let kind = match &field.kind {
        FieldKind::Scalar(name) => name.clone(),
        FieldKind::Message(name) => format!("[{name}](#{})", slug(&format!("message {name}"))),
        FieldKind::Enum(name) => format!("[{name}](#{})", slug(&format!("enum {name}"))),
    };
    let one_of = field.one_of.as_ref();
    let one_of = one_of.map(|group| format!("One of `{group}`."));
    let about = cell(&field.about);
    let about: Vec<&str> = [one_of.as_deref().unwrap_or_default(), &about]
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect();
    let _ = writeln!(
        text,
        "| `{}` | {} | {} | {} |",
        field.name,
        field.number,
        format!("{} {kind}", field.label).trim(),
        about.join(" ")
    );
}

/// Appends a comment as paragraphs, unless it is empty.
fn append_comment(about: &str, text: &mut String) {
    if !about.is_empty() {
        let _ = write!(text, "\n{}\n", paragraphs(about));
    }
}

fn payload(payload: &Payload) -> String {
    let anchor = slug(&format!("message {}", payload.message));
    let stream = if payload.is_stream { "stream of " } else { "" };
    format!("{stream}[{}](#{anchor})", payload.message)
}

// Headings include the item's kind, because a service, a message and an enum may share a name.

fn service_heading(service: &Service) -> String {
    format!("service {}", service.name)
}

fn call_heading(service: &Service, call: &Call) -> String {
    format!("rpc {}.{}", service.name, call.name)
}

fn type_heading(one: &Type) -> String {
    match one.content {
        Content::Message(_) => format!("message {}", one.name),
        Content::Enum(_) => format!("enum {}", one.name),
    }
}
