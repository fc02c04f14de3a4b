// Return the SVG paths of a small chart: a line through `values`, and the area below it,
// in a box of `width` by `height`.
// `top` is the free space above the highest value. With fewer than `minPoints` values, the first one is repeated.

export function sparkline(values, width, height, { top = 2, minPoints = 2 } = {}) {
  const missing = Math.max(0, minPoints - values.length);
  const points = [...Array(missing).fill(values[0] || 0), ...values];
  const highest = Math.max(...points, 1);
  const step = width / (points.length - 1 || 1);
  const y = (value) => +(height - (value / highest) * (height - top)).toFixed(1);
  const line = points.map((value, i) => `${i ? "L" : "M"}${+(i * step).toFixed(1)} ${y(value)}`).join("");
  return { line, area: `${line}L${width} ${height}L0 ${height}Z` };
}
