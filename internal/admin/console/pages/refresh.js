// Refreshes the page in place every five seconds, and says so when the node stops responding.
const byId = (id, page = document) => page.getElementById(id);

const initialValue = (field) => field.defaultValue ?? (field.querySelector("[selected]") ?? field.options[0]).value;

// Replacing the page would lose a selection, or what the user has entered.
const isUserBusy = () =>
  String(getSelection()) !== "" ||
  [...document.querySelectorAll("main input:not([type=hidden]), main select")].some(
    (field) => field === document.activeElement || field.value !== initialValue(field),
  );

function updatePage(page) {
  document.title = page.title;
  document.querySelector("link[rel=icon]").href = page.querySelector("link[rel=icon]").href;

  const [old, fresh] = [byId("main"), byId("main", page)];
  if (isUserBusy()) { // Only update the health banner.
    const hero = fresh.querySelector(".hero");
    if (hero) old.querySelector(".hero")?.replaceWith(hero);
    return;
  }

  // Open details, scrolled texts and the keyboard focus carry over to the new content.
  const findInBoth = (selector) => [[...old.querySelectorAll(selector)], fresh.querySelectorAll(selector)];
  const [oldDetails, newDetails] = findInBoth("details");
  oldDetails.forEach((d, i) => newDetails[i]?.toggleAttribute("open", d.open));
  const [oldTexts, newTexts] = findInBoth("pre");
  const scrollPositions = oldTexts.map((text) => [text.scrollLeft, text.scrollTop]);
  const [oldControls, newControls] = findInBoth("a, button, summary");
  const focusIndex = oldControls.indexOf(document.activeElement);
  const signature = (e) => e?.outerHTML + (e?.form?.innerHTML ?? "");

  if (old.innerHTML !== fresh.innerHTML) old.replaceWith(fresh);
  oldTexts.forEach((text, i) => {
    const shifted = newTexts.length - oldTexts.length; // New attempts appear above the payload.
    [newTexts[i], newTexts[i + shifted]].find((e) => e?.textContent === text.textContent)?.scrollTo(...scrollPositions[i]);
  });
  // The focus must not move to the button of another event.
  if (focusIndex >= 0) [...newControls].find((e) => signature(e) === signature(oldControls[focusIndex]))?.focus({ preventScroll: true });
  byId("updated").textContent = byId("updated", page).textContent;
}

function setStaleWarning(reason) {
  document.body.classList.toggle("stale", reason !== "");
  byId("stale").hidden = reason === "";
  if (reason === "") return;
  byId("stale").textContent = `${reason} This page is out of date: it shows the state at ${byId("updated").textContent}.`;
  document.title = "? Out of date – outlog";
}

async function refresh() {
  try {
    const headers = { Accept: "text/html", "X-Requested-With": "outlog" };
    const response = await fetch(location.href, { headers, signal: AbortSignal.timeout(15000) });
    if (response.ok) {
      updatePage(new DOMParser().parseFromString(await response.text(), "text/html"));
      setStaleWarning("");
    } else {
      const needsLogin = response.status === 401 || response.headers.has("WWW-Authenticate");
      setStaleWarning(needsLogin ? "Your login has ended; reload to log in." : `outlog is not available (HTTP ${response.status}).`);
    }
  } catch {
    setStaleWarning("outlog is not responding.");
  }
  setTimeout(refresh, document.hidden ? 30000 : 5000);
}
setTimeout(refresh, 5000);
