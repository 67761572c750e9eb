// A chart of lines over time: axes with units, and values under the pointer, in all charts at the same moment.

const SVG = "http://www.w3.org/2000/svg";
const LEFT = 52, BOTTOM = 18, TOP = 6; // pixels around the lines, for the texts of the axes
const TIME_STEPS = [15, 30, 60, 120, 300, 600, 900, 1800]; // seconds between the labels of the time axis
const label_room = step => step < 60 ? 72 : 56; // pixels for a label, with or without seconds, and its gap
const all = [];

// Makes an element of text and other elements. Text stays text, whatever is in it.
export function make(name, attributes, ...children) {
  const element = name.startsWith("svg:") ? document.createElementNS(SVG, name.slice(4)) : document.createElement(name);
  for (const key in attributes) element.setAttribute(key, attributes[key]);
  element.append(...children);
  return element;
}

const two = n => String(n).padStart(2, "0");

export function clock(seconds, precise) {
  const date = new Date(seconds * 1000);
  return two(date.getHours()) + ":" + two(date.getMinutes()) + (precise ? ":" + two(date.getSeconds()) : "");
}

const digits = (value, most) => value.toLocaleString("en", { maximumFractionDigits: most });
const three = value => digits(value, Math.abs(value) < 10 ? 2 : Math.abs(value) < 100 ? 1 : 0);

// Steps of a unit: from which value on, and what it is called there.
const BYTES = [[2 ** 40, "TiB"], [2 ** 30, "GiB"], [2 ** 20, "MiB"], [1024, "KiB"], [0, "B"]];
const SECONDS = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"], [1e-3, "ms"], [0, "µs"]];
const COUNTS = [[1e9, "G"], [1e6, "M"], [0, ""]];
const LEAST = { B: 1, "µs": 1e-6, "": 1 };

// A value with its unit, as people read it.
export function show(value, unit) {
  if (typeof value !== "number") return "–";
  const rate = unit.endsWith("/s") ? "/s" : "", base = unit.slice(0, unit.length - rate.length);
  if (unit === "%") return three(value * 100) + " %";
  const steps = base === "B" ? BYTES : base === "s" ? SECONDS : COUNTS;
  const [from, name] = steps.find(step => Math.abs(value) >= step[0]);
  const scaled = value / (from || LEAST[name]);
  const text = steps === COUNTS && !from ? digits(value, Math.abs(value) < 10 ? 1 : 0) : three(scaled);
  if (value === 0) return "0" + (unit && " " + unit);
  return text + (name || rate ? " " : "") + name + rate;
}

// How long something has lasted, in two units at most.
export function show_age(seconds) {
  const parts = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]].map(([size, name], i, all) =>
    [Math.floor(seconds % (i ? all[i - 1][0] : Infinity) / size), name]);
  const first = parts.findIndex(([count]) => count > 0);
  return first < 0 ? "0 s" : parts.slice(first, first === 2 ? 3 : first + 2).map(part => part.join(" ")).join(" ");
}

// The end of an axis: a round number of its unit, not below the value.
function round_up(value, unit) {
  const least = unit.startsWith("B") ? 1024 : unit === "s" ? 1e-6 : unit === "%" ? 0.01 : 2;
  if (value <= least) return least;
  const step = unit.startsWith("B") ? 1024 ** Math.floor(Math.log2(value) / 10) : 1;
  const power = 10 ** Math.floor(Math.log10(value / step));
  return step * power * [1, 2, 4, 6, 8, 10].find(n => n * power * step >= value * 0.9999);
}

export class Chart {
  constructor(chart, first) {
    this.title = chart.title;
    this.unit = chart.unit;
    this.first = first; // where its lines begin in a sample
    this.lines = chart.lines;
    this.legend = make("dl");
    this.svg = make("svg:svg", { role: "img" });
    this.element = make("figure", {}, make("h3", {}, chart.title), this.legend, this.svg);
    for (const kind of ["pointermove", "pointerdown"]) this.svg.addEventListener(kind, event => this.point(event));
    this.svg.addEventListener("pointerleave", () => Chart.at(null));
    all.push(this);
  }

  // The moment under the pointer, for all charts.
  point(event) {
    const x = event.clientX - this.svg.getBoundingClientRect().left;
    const time = this.from + (x - LEFT) / (this.width - LEFT) * (this.to - this.from);
    let best = null;
    for (const sample of this.samples) {
      if (best === null || Math.abs(sample[0] - time) < Math.abs(best[0] - time)) best = sample;
    }
    Chart.at(best);
  }

  static at(sample) {
    for (const chart of all) chart.mark(sample);
  }

  draw(samples, from, to) {
    this.samples = samples, this.from = from, this.to = to;
    this.shown = this.lines.map((_, i) => i).filter(i => samples.some(sample => typeof sample[this.first + i] === "number"));
    this.element.hidden = this.shown.length === 0;
    this.width = this.svg.clientWidth || 320, this.height = this.svg.clientHeight || 128; // 0 while it is hidden
    let most = 0;
    for (const sample of samples) for (const i of this.shown) most = Math.max(most, sample[this.first + i] || 0);
    this.top = this.unit === "%" && most > 0.5 && most <= 1 ? 1 : round_up(most, this.unit);
    this.svg.replaceChildren(...this.axes(), ...this.shown.map(i => this.path(i)));
    this.marks = make("svg:g");
    this.svg.append(this.marks);
    this.mark(null);
  }

  x(time) { return LEFT + (time - this.from) / (this.to - this.from) * (this.width - LEFT - 4); }
  y(value) { return TOP + (1 - value / this.top) * (this.height - TOP - BOTTOM); }

  axes() {
    const parts = [], pixels = this.x(this.from + 1) - this.x(this.from); // per second
    const step = TIME_STEPS.find(step => step * pixels >= label_room(step)) || TIME_STEPS.at(-1);
    for (const share of [0, 0.5, 1]) {
      const y = Math.round(this.y(share * this.top)) + 0.5;
      parts.push(make("svg:line", { class: "grid", x1: LEFT, x2: this.width, y1: y, y2: y }),
        make("svg:text", { x: LEFT - 6, y: y + 3.5, "text-anchor": "end" },
          share ? show(share * this.top, this.unit.replace("/s", "")) : "0"));
    }
    for (let time = Math.ceil(this.from / step) * step; time <= this.to; time += step) {
      const x = this.x(time);
      if (x > LEFT + 12 && x < this.width - label_room(step) / 2 + 8) {
        parts.push(make("svg:text", { x, y: this.height - 3, "text-anchor": "middle" }, clock(time, step < 60)));
      }
    }
    return parts;
  }

  // A gap in the samples, as the node did not run, is a gap in the line.
  path(i) {
    let text = "", before = null;
    for (const sample of this.samples) {
      const value = sample[this.first + i];
      if (typeof value !== "number") { before = null; continue; }
      const joined = before !== null && sample[0] - before < 20;
      text += (joined ? "L" : "M") + this.x(sample[0]).toFixed(1) + " " + this.y(value).toFixed(1) + (joined ? "" : "h.1");
      before = sample[0];
    }
    return make("svg:path", { class: "line-" + i, d: text });
  }

  // The values at a moment; those of now where there is none.
  mark(sample) {
    if (!this.samples || this.element.hidden) return;
    const at = sample || this.samples[this.samples.length - 1];
    const values = this.shown.map(i => [i, at && at[this.first + i]]);
    this.legend.replaceChildren(...values.map(([i, value]) => make("div", { class: "line-" + i },
      make("dd", {}, show(value, this.unit)), " ", make("dt", {}, this.lines[i].name))));
    this.svg.setAttribute("aria-label", this.title + ": " + this.legend.textContent);
    if (!sample) return this.marks.replaceChildren();
    const x = this.x(sample[0]), is_right = x > this.width - 60;
    this.marks.replaceChildren(
      make("svg:line", { class: "cursor", x1: x, x2: x, y1: TOP, y2: this.height - BOTTOM }),
      ...values.filter(([, value]) => typeof value === "number").map(([i, value]) =>
        make("svg:circle", { class: "line-" + i, cx: x, cy: this.y(value), r: 3 })),
      make("svg:text", { x: x + (is_right ? -5 : 5), y: TOP + 10, "text-anchor": is_right ? "end" : "start" },
        clock(sample[0], true)));
  }
}
