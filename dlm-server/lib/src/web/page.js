// Keeps the page up to date: each event carries one part of the page, rendered by the server, and replaces that part.
"use strict";

const live = document.getElementById("live");

function show(part, html) {
  const place = document.getElementById(part);
  // Scripts in a document that is parsed like this do not run, and the policy forbids them anyway.
  const parsed = new DOMParser().parseFromString(html, "text/html");
  place.replaceChildren(...parsed.body.childNodes);
}

const events = new EventSource("events");

for (const part of ["graph", "recent", "status"]) {
  events.addEventListener(part, (event) => show(part, event.data));
}

// Shows a resource's history in place. Without a script, the same link opens a page with that history.
document.addEventListener("click", async (event) => {
  const link = event.target.closest("a.history");
  if (!link || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) {
    return;
  }
  event.preventDefault();
  try {
    const answer = await fetch(`${link.href}&part`);
    show("history", await answer.text());
  } catch {
    document.getElementById("history").textContent = "the server is not responding";
  }
  document.getElementById("history").focus();
});

// The server sends "alive" every second. A frozen server or a network partition does not close the
// connection, so the page needs a timeout.
const SILENCE_MAX_MS = 3500;
let silence;

function lost() {
  live.textContent = "the server is not responding; this page is out of date";
  live.className = "lost";
}

function alive() {
  if (live.textContent !== "live") {
    live.textContent = "live";
    live.className = "";
  }
  clearTimeout(silence);
  silence = setTimeout(lost, SILENCE_MAX_MS);
}

events.addEventListener("alive", alive);
events.addEventListener("error", lost);
