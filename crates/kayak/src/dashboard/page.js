// Reloads the sections, except while the reader selects text or has scrolled back in a log.
async function refresh() {
  const response = await fetch(location.href, { signal: AbortSignal.timeout(15000) });
  const next = new DOMParser().parseFromString(await response.text(), "text/html").querySelector("main");
  const main = document.querySelector("main");
  const isReading = !getSelection().isCollapsed || [...main.querySelectorAll(".log")].some((log) => log.scrollTop < -1);
  if (next.innerHTML === main.innerHTML || isReading) return;
  const focused = document.activeElement.href;
  main.replaceWith(next);
  [...next.querySelectorAll("a")].find((link) => link.href === focused)?.focus({ preventScroll: true });
}

async function repeat() {
  if (!document.hidden) document.getElementById("offline").hidden = await refresh().then(() => true, () => false);
  setTimeout(repeat, 2000);
}
setTimeout(repeat, 2000);
