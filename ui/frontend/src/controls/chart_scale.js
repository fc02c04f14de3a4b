// Return the values for the grid lines of a chart: round numbers in about four steps, from 0 to at least `highest`.

export function chartScale(highest) {
  const least = Math.max(10, highest / 4);
  const power = 10 ** Math.floor(Math.log10(least));
  const step = [1, 2, 2.5, 5, 10].map((factor) => factor * power).find((value) => value >= least);
  return Array.from({ length: Math.ceil(highest / step) + 1 }, (_, i) => i * step);
}
