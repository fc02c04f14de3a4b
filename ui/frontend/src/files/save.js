// Have the browser download files of the cluster to the user's own device.
import { showToast, t } from "@/index.js";
import { runInBrowser } from "@/under_way.js";

const PAUSE_MS = 200; // the pause between two files, because browsers drop downloads that start in a burst

// Return why the server can't send a file, or "".
// We ask first, because a browser doesn't show why a download has failed.
async function problemWith(href) {
  try {
    if ((await fetch(href, { method: "HEAD" })).ok) return "";
    const response = await fetch(href);
    if (!response.ok) return await response.text();
    await response.body.cancel();
    return "";
  } catch {
    return t("files.unreachable");
  }
}

export const saveFiles = (...links) => runInBrowser(() => saveEach(links));

async function saveEach(links) {
  for (const href of links) {
    const problem = await problemWith(href);
    if (problem) showToast({ text: problem, tone: "error" });
    else Object.assign(document.createElement("a"), { href, download: "" }).click();
    await new Promise((resolve) => {
      setTimeout(resolve, PAUSE_MS);
    });
  }
}
