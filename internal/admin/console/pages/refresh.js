// Refreshes the page in place every five seconds, and says so when the node stops responding.
const byId = (id, page = document) => page.getElementById(id);

// Replacing the page would lose a selection or typed text.
const busy = () =>
  String(getSelection()) !== "" ||
  [...document.querySelectorAll("main input:not([type=hidden])")].some((f) => f === document.activeElement || f.value !== f.defaultValue);

function show(page) {
  document.title = page.title;
  document.querySelector("link[rel=icon]").href = page.querySelector("link[rel=icon]").href;
  const [old, fresh] = [byId("main"), byId("main", page)];
  if (busy()) { // the health at the top is still kept current
    const hero = fresh.querySelector(".hero");
    if (hero) old.querySelector(".hero")?.replaceWith(hero);
    return;
  }
  const same = (selector) => [[...old.querySelectorAll(selector)], fresh.querySelectorAll(selector)];
  const [opened, details] = same("details");
  opened.forEach((d, i) => details[i]?.toggleAttribute("open", d.open));
  const [before, after] = same("a, button, summary");
  const focused = before.indexOf(document.activeElement);
  const target = (e) => e?.outerHTML + (e?.form?.innerHTML ?? "");
  if (old.innerHTML !== fresh.innerHTML) old.replaceWith(fresh);
  // The focus must not move to the button of another event.
  if (focused >= 0) [...after].find((e) => target(e) === target(before[focused]))?.focus({ preventScroll: true });
  byId("updated").textContent = byId("updated", page).textContent;
}

function warn(why) {
  document.body.classList.toggle("stale", why !== "");
  byId("stale").hidden = why === "";
  if (why === "") return;
  byId("stale").textContent = `${why} This page is out of date: it shows the state at ${byId("updated").textContent}.`;
  document.title = "? Out of date – outlog";
}

async function refresh() {
  try {
    const response = await fetch(location.href, { headers: { Accept: "text/html" }, signal: AbortSignal.timeout(15000) });
    if (response.ok) {
      show(new DOMParser().parseFromString(await response.text(), "text/html"));
      warn("");
    } else {
      warn(response.status === 401 ? "Your login has ended; reload to log in." : `outlog is not available (HTTP ${response.status}).`);
    }
  } catch {
    warn("outlog is not responding.");
  }
  setTimeout(refresh, document.hidden ? 30000 : 5000);
}
setTimeout(refresh, 5000);
