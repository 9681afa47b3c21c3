// Optional enhancements. Every page works without this file.
"use strict";

const SUGGEST_DELAY_MS = 120;
const RECONNECT_MS = { first: 1000, longest: 30000 };

// An ARIA combobox with suggestions for the search box.
function addAutocomplete(input) {
  const list = document.createElement("ul");
  Object.assign(list, { id: "suggestions", role: "listbox", ariaLabel: "Suggestions", hidden: true });
  Object.assign(input, { role: "combobox", ariaAutoComplete: "list", ariaExpanded: "false" });
  input.setAttribute("aria-controls", list.id);
  input.form.append(list);
  let timer, active;

  function select(index) {
    active = index;
    [...list.children].forEach((option, at) => (option.ariaSelected = String(at === index)));
    input.setAttribute("aria-activedescendant", list.children[index]?.id ?? "");
  }

  function show(texts) {
    const options = texts.map((textContent, at) =>
      Object.assign(document.createElement("li"), { id: `suggestion-${at}`, role: "option", textContent }),
    );
    list.replaceChildren(...options);
    list.hidden = !texts.length;
    input.ariaExpanded = String(!list.hidden);
    select(-1);
  }

  async function suggest() {
    const prefix = input.value;
    const body = await fetch(`/api/search/suggestions?${new URLSearchParams({ prefix })}`)
      .then((response) => response.json())
      .catch(() => ({}));
    if (input.value === prefix && document.activeElement === input) show(body.suggestions ?? []);
  }

  input.addEventListener("input", () => {
    clearTimeout(timer);
    select(-1);
    if (input.value.trim()) timer = setTimeout(suggest, SUGGEST_DELAY_MS);
    else show([]);
  });
  input.addEventListener("blur", () => show([]));
  input.addEventListener("keydown", (event) => {
    if (list.hidden) return;
    const count = list.children.length;
    if (event.key === "Enter" && active >= 0) input.value = list.children[active].textContent;
    if (event.key === "ArrowDown") select((active + 1) % count);
    else if (event.key === "ArrowUp") select((Math.max(active, 0) + count - 1) % count);
    else if (event.key === "Escape") show([]);
    else return;
    event.preventDefault();
  });
  list.addEventListener("mousedown", (event) => {
    event.preventDefault();
    if (event.target === list) return;
    input.value = event.target.textContent;
    input.form.requestSubmit();
  });
}

// Replaces the order with a fresh rendering after each of its events.
function followOrder(order, delayMs = RECONNECT_MS.first) {
  const url = new URL(`/api${order.dataset.url}/events?after=${order.dataset.sequence}`, location);
  url.protocol = url.protocol.replace("http", "ws");
  const socket = new WebSocket(url);
  let updates = Promise.resolve();

  async function update(sequence) {
    if (sequence <= Number(order.dataset.sequence)) return;
    const html = await (await fetch(order.dataset.url)).text();
    const fresh = new DOMParser().parseFromString(html, "text/html").getElementById("order");
    // While a form is open, only the parts that hold no input change.
    if (order.querySelector("details[open]")) {
      for (const part of ["#status", ".timeline"]) order.querySelector(part).replaceWith(fresh.querySelector(part));
    } else {
      order.replaceChildren(...fresh.children);
    }
    order.dataset.sequence = fresh.dataset.sequence;
    document.getElementById("announcement").textContent = order.querySelector("#status").textContent;
    delayMs = RECONNECT_MS.first;
  }

  socket.onmessage = ({ data }) => {
    updates = updates.then(() => update(JSON.parse(data).sequence)).catch(() => socket.close());
  };
  socket.onclose = ({ code }) => {
    const isRefused = code >= 4400 && code < 4429;
    const nextMs = Math.min(2 * delayMs, RECONNECT_MS.longest);
    if (!isRefused) setTimeout(() => followOrder(order, nextMs), delayMs);
  };
}

// Feeds recommendations, ranking and KPIs. The service discards the events of visitors who have opted out.
function recordEvent({ event: kind, product: product_id, query, results, csrf }) {
  const event_id = crypto.getRandomValues(new Uint32Array(3)).join("-");
  fetch("/api/events", {
    method: "POST",
    keepalive: true,
    headers: { "content-type": "application/json", "x-csrf-token": csrf },
    body: JSON.stringify({ events: [{ event_id, kind, product_id, query, results: results && JSON.parse(results) }] }),
  }).catch(() => {});
}

document.querySelectorAll(".search input").forEach(addAutocomplete);
document.querySelectorAll("#order").forEach((order) => followOrder(order));
for (const form of document.querySelectorAll("[data-repeat-s]")) {
  setTimeout(() => form.requestSubmit(), 1000 * form.dataset.repeatS);
}
// The server cannot return a form whose body it has refused, so a file's size is checked first.
for (const input of document.querySelectorAll("[data-megabytes]")) {
  const { megabytes } = input.dataset;
  input.addEventListener("change", () =>
    input.setCustomValidity(input.files[0]?.size > megabytes * 2 ** 20 ? `Choose a file of at most ${megabytes} MB.` : ""),
  );
}
// Back and reload then fetch a refused form's page, where the browser would offer to send it again.
if (document.body.dataset.formUrl) history.replaceState(null, "", document.body.dataset.formUrl);
document.querySelector("[aria-invalid]")?.focus();
if (document.body.dataset.event) recordEvent(document.body.dataset);
