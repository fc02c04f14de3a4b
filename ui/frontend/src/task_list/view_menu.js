import { preference } from "@/index.js";

// The columns that the user can hide and resize.
// The column with the name is always shown, and gets the remaining width.
export const COLUMNS = ["status", "progress", "speed", "eta", "node", "size"];

export const detailed = preference("detailed-rows", false);
export const shown = preference("columns", COLUMNS);
export const widths = preference("column-widths", {});

// Return the classes and the style that apply these choices to the element around the list; see task_list.css.
export const listAppearance = () => ({
  class: [
    detailed.value && "ac-detailed",
    COLUMNS.filter((column) => !shown.value.includes(column)).map((column) => "ac-hide-" + column),
  ],
  style: Object.fromEntries(Object.entries(widths.value).map(([column, width]) => [`--${column}`, `${width}px`])),
});
