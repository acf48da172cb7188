// Line charts with labelled axes, which show the values under the pointer.

import { card, el, faint, marked } from './dom.js';
import { count, dateTime, size } from './format.js';

const COLOURS = ['first', 'second'];
const Y_STEPS = 4;
const X_LABELS_MAX = 4;
const DAY = 86400;
const X_STEPS = [300, 600, 900, 1800, 3600, 3 * 3600, 6 * 3600, 12 * 3600, DAY, 2 * DAY, 7 * DAY, 14 * DAY, 30 * DAY, 120 * DAY];

// The smallest of 1, 2, 5, 10, 20 ... or of 1, 2, 4, 8 ... that is at least `least`.
const decimalStep = least => [1, 2, 5, 10].map(digit => digit * 10 ** Math.floor(Math.log10(least))).find(step => step >= least);
const binaryStep = least => 2 ** Math.ceil(Math.log2(least));

export const BYTES = { format: size, step: binaryStep };
export const BYTES_PER_SECOND = { format: bytes => `${size(bytes)}/s`, step: binaryStep };
export const PER_SECOND = { format: number => `${count(number)}/s`, step: decimalStep };

// The chart under the pointer and the position in it, so that a redraw keeps the tooltip.
let hover = null;

export const levels = (samples, value) => samples.map(sample => ({ time: sample.time, value: value(sample) }));

// The growth of a counter per second. A counter starts from zero when its server restarts.
export function rates(samples, counter) {
  return samples.slice(1).map((sample, index) => {
    const previous = samples[index];
    const growth = sample[counter] - (sample[counter] < previous[counter] ? 0 : previous[counter]);
    return { time: sample.time, value: growth / Math.max(1, sample.time - previous.time) };
  });
}

// The content security policy forbids style attributes, but allows these properties.
function placed(node, side, percent) {
  node.style[side] = `${percent}%`;
  return node;
}

function timeLabels({ start, end, x }) {
  const step = X_STEPS.find(seconds => (end - start) / seconds <= X_LABELS_MAX) ?? X_STEPS.at(-1);
  const format = step < DAY ? { timeStyle: 'short' } : { month: 'short', day: 'numeric' };
  const zoneOffset = new Date().getTimezoneOffset() * 60;

  const labels = [];
  for (let time = Math.ceil((start - zoneOffset) / step) * step + zoneOffset; time <= end; time += step) {
    // A label at the very edge would stick out of the card.
    if (x(time) < 94) labels.push(placed(el('span', {}, new Date(time * 1000).toLocaleString([], format)), 'left', x(time)));
  }
  return el('div', { class: 'x-axis' }, labels);
}

// A gap that is much longer than its neighbours is an outage, about which nothing is known.
function followsOutage(points, index) {
  const gap = at => (points[at] && points[at - 1] ? points[at].time - points[at - 1].time : 0);
  return gap(index) > Math.max(300, 4 * gap(index - 1), 4 * gap(index + 1)) && points.length > 2;
}

function pathOf(points, { x, y }) {
  const segment = (point, index) => `${index === 0 || followsOutage(points, index) ? 'M' : 'L'}${x(point.time)} ${y(point.value)}h0`;
  return points.map(segment).join('');
}

function addTooltip(plot, { title, unit, series, scale }) {
  const cursor = el('div', { class: 'cursor', hidden: '' });
  const tooltip = el('div', { class: 'tooltip', role: 'tooltip', hidden: '' });
  plot.append(cursor, tooltip);

  const update = () => {
    cursor.hidden = tooltip.hidden = hover?.title !== title;
    if (tooltip.hidden) return;

    const { points } = series[0];
    const distance = index => Math.abs(scale.x(points[index].time) - hover.percent);
    const nearest = points.reduce((best, _, index) => (distance(index) < distance(best) ? index : best), 0);
    const values = series.map((line, nth) => el('div', { class: COLOURS[nth] }, `${line.name} ${unit.format(line.points[nearest].value)}`));
    const percent = scale.x(points[nearest].time);
    placed(cursor, 'left', percent);
    tooltip.classList.toggle('at-left', percent > 50);
    tooltip.replaceChildren(dateTime(points[nearest].time), ...values);
  };

  const follow = event => {
    const box = plot.getBoundingClientRect();
    hover = { title, percent: (event.clientX - box.left) / box.width * 100 };
    update();
  };
  plot.addEventListener('pointermove', follow);
  plot.addEventListener('pointerdown', follow);
  plot.addEventListener('pointerleave', event => {
    // A finger leaves as soon as it is lifted, which is when its owner can see the values.
    if (event.pointerType !== 'touch') hover = null;
    update();
  });
  update();
}

// Each of `series` has a name and points, and the points of all series have the same times.
export function chart({ title, unit, series }) {
  const times = series[0].points.map(point => point.time);
  if (!times.length) return card(title, faint('No data yet. The leader takes a sample every minute.'));

  // The browser's clock may be behind the cluster's.
  const end = Math.max(Date.now() / 1000, times.at(-1));
  const start = Math.min(times[0], end - 600);
  const highest = series.flatMap(line => line.points).reduce((most, point) => Math.max(most, point.value), Y_STEPS);
  const step = unit.step(highest / Y_STEPS);
  const steps = Math.ceil(highest / step);
  const scale = { start, end, x: time => (time - start) / (end - start) * 100, y: value => 100 - value / (steps * step) * 100 };

  const ticks = Array.from({ length: steps + 1 }, (_, nth) => nth * step);
  const grid = el('path', { class: 'grid', d: ticks.map(value => `M0 ${scale.y(value)}H100`).join('') });
  const lines = series.map((line, nth) => el('path', { class: COLOURS[nth], d: pathOf(line.points, scale) }));
  const picture = el('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': title }, grid, lines);
  const plot = el('div', { class: 'plot' }, picture);
  addTooltip(plot, { title, unit, series, scale });

  const yAxis = el('div', { class: 'y-axis' }, ticks.map(value => placed(el('span', {}, unit.format(value)), 'top', scale.y(value))));
  const legend = series.map((line, nth) => marked(COLOURS[nth], `${line.name} ${unit.format(line.points.at(-1).value)}`));
  return card(title, el('div', { class: 'legend' }, legend), el('div', { class: 'chart' }, yAxis, plot, timeLabels(scale)));
}
