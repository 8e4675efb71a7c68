// Softmax regression. A model is a list of weights for each digit: one for each pixel, and a bias.

const DIGITS = 10;
export const PIXELS = 15;
const LEARNING_RATE = 0.4;

export const randomModel = () =>
  Array.from({ length: DIGITS }, () => Array.from({ length: PIXELS + 1 }, () => Math.random() - 0.5));

const features = (pixels) => [...pixels.map((pixel) => pixel - 0.5), 0.5];

function probabilities(model, inputs) {
  const scores = model.map((weights) => weights.reduce((sum, weight, i) => sum + weight * inputs[i], 0));
  const highest = Math.max(...scores);
  const odds = scores.map((score) => Math.exp(score - highest));
  const total = odds.reduce((a, b) => a + b);
  return odds.map((one) => one / total);
}

export function predict(model, pixels) {
  const all = probabilities(model, features(pixels));
  return all.indexOf(Math.max(...all));
}

export const accuracy = (model, pictures) =>
  pictures.filter(({ pixels, digit }) => predict(model, pixels) === digit).length / pictures.length;

/** Returns the model after one step of gradient descent on these pictures. */
export function train(model, pictures) {
  const next = structuredClone(model);
  for (const { pixels, digit } of pictures) {
    const inputs = features(pixels);
    probabilities(model, inputs).forEach((probability, candidate) => {
      const step = (LEARNING_RATE * (probability - (candidate === digit ? 1 : 0))) / pictures.length;
      for (let i = 0; i < inputs.length; i++) next[candidate][i] -= step * inputs[i];
    });
  }
  return next;
}

/** The weighted mean of a list of `{ model, weight }`. */
export function average(entries) {
  const total = entries.reduce((sum, { weight }) => sum + weight, 0);
  return entries[0].model.map((row, digit) =>
    row.map((_, i) => entries.reduce((sum, { model, weight }) => sum + model[digit][i] * weight, 0) / total),
  );
}
