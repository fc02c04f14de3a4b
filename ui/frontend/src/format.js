// Numbers, durations and times as text.
import { formatNumber, locale, t } from "@/i18n.js";

const SIZE_UNITS = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
const DAY = 86400;
const DURATION_UNITS = [
  ["d", DAY],
  ["h", 3600],
  ["min", 60],
  ["s", 1],
];
const MAX_DAYS = 100;

// Number formats, indexed by their number of decimal places.
const fixed = [0, 1, 2].map(
  (digits) =>
    new Intl.NumberFormat(locale, { minimumFractionDigits: digits, maximumFractionDigits: digits, useGrouping: false }),
);
const percentFormat = [0, 1].map(
  (digits) =>
    new Intl.NumberFormat(locale, { style: "percent", minimumFractionDigits: digits, maximumFractionDigits: digits }),
);

// Return a date format that is created on its first use. Creating the first one takes a browser tens of milliseconds,
// and many pages show no date at first.
function lazyDateFormat(options) {
  let made;
  return { format: (at) => (made ??= new Intl.DateTimeFormat(locale, options)).format(at) };
}

const timeFormat = lazyDateFormat({ timeStyle: "medium" });
const shortTimeFormat = lazyDateFormat({ timeStyle: "short" });
const dayFormat = lazyDateFormat({ weekday: "long", day: "numeric", month: "long" });
const weekTimeFormat = lazyDateFormat({ weekday: "long", hour: "2-digit", minute: "2-digit" });
const dateFormat = lazyDateFormat({ dateStyle: "medium", timeZone: "UTC" });
const dateTimeFormat = lazyDateFormat({
  day: "numeric",
  month: "short",
  year: "numeric",
  hour: "2-digit",
  minute: "2-digit",
});

export const count = formatNumber;

// Return the number of decimal places that gives a value below 1000 three significant digits.
function decimalsFor(value) {
  if (value >= 99.95) return 0;
  return value >= 9.995 ? 1 : 2;
}

// Return a size as [number, unit], such as ["1.50", "GB"], so that the unit can be printed in a smaller font.
export function sizeParts(bytes) {
  let value = Math.max(0, bytes || 0);
  let unit = 0;
  while (value >= 999.5 && unit < SIZE_UNITS.length - 1) {
    value /= 1000;
    unit += 1;
  }
  const digits = unit === 0 ? 0 : decimalsFor(value);
  return [fixed[digits].format(value), SIZE_UNITS[unit]];
}

export const ratio = (value) => fixed[2].format(value);
export const size = (bytes) => sizeParts(bytes).join(" ");
export const speed = (rate) => (rate >= 1 ? `${size(rate)}/s` : "0");

export function speedParts(rate) {
  const [value, unit] = sizeParts(rate >= 1 ? rate : 0);
  return [value, `${unit}/s`];
}

// Format seconds in their two largest units: "8 s", "3 min 5 s", "2 h 5 min", "4 d 3 h".
export function duration(seconds) {
  const whole = Math.max(0, Math.round(seconds));
  const index = DURATION_UNITS.findIndex(([, length]) => whole >= length);
  if (index < 0) return "0 s";
  const [[unit, length], [nextUnit, nextLength] = []] = DURATION_UNITS.slice(index);
  const rest = Math.floor((whole % length) / nextLength);
  return `${Math.floor(whole / length)} ${unit}${rest ? ` ${rest} ${nextUnit}` : ""}`;
}

// Format seconds in their largest unit only: "12 s", "4 min", "3 h", "2 d".
export const age = (seconds) => duration(seconds).split(" ").slice(0, 2).join(" ");

// Format the time since something happened.
// Below a minute it is "just now", because not every place updates each second.
export const ago = (seconds) => (seconds < 60 ? t("just_now") : t("ago", { time: age(seconds) }));

// Format the time that a download still needs at `rate` bytes per second, or "—" if that can't be estimated.
export function timeLeft(done, total, rate) {
  if (!total || rate < 1) return "—";
  const seconds = (total - done) / rate;
  return seconds > MAX_DAYS * DAY ? `> ${MAX_DAYS} d` : duration(seconds);
}

// Format a progress from 0 to 100. It is rounded down, so that only a complete download shows 100 %.
export const percent = (value) =>
  value >= 100 ? percentFormat[0].format(1) : percentFormat[1].format(Math.floor(value * 10) / 1000);

export const wholePercent = (value) => percentFormat[0].format(value / 100);

// Format how far a download is, as "12% of 4 GB". If its size is unknown, return the size of what has arrived.
export const progress = (row) =>
  row.total ? `${percent(row.percent)} ${t("of", { size: size(row.total) })}` : size(row.done);

// The following functions take a time in seconds since the epoch.
export const time = (at) => timeFormat.format(at * 1000);
export const shortTime = (at) => shortTimeFormat.format(at * 1000);
export const day = (at) => dayFormat.format(at * 1000);
export const weekTime = (at) => weekTimeFormat.format(at * 1000);
export const dateTime = (at) => dateTimeFormat.format(at * 1000);

// Format a day that is given as YYYY-MM-DD.
export const date = (text) => dateFormat.format(Date.parse(text));

// Split a text into [before, name, after], so that a template can print the name in bold without inserting HTML.
export function splitAround(text, name) {
  const start = name ? text.indexOf(name) : -1;
  return start < 0 ? [text, "", ""] : [text.slice(0, start), name, text.slice(start + name.length)];
}
