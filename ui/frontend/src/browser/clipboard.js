// Copy a text to the clipboard, and return whether that has worked.
// The Clipboard API works only on HTTPS and localhost, so other pages use the older `execCommand`.

export async function copyText(text) {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    // Text behind a modal dialog can't be selected, so the field goes into the dialog.
    const parent = document.querySelector("dialog[open]") || document.body;
    const field = parent.appendChild(document.createElement("textarea"));
    field.value = text;
    field.select();
    const copied = document.execCommand("copy");
    field.remove();
    return copied;
  }
}
