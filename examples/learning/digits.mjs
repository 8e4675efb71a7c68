// Generates labelled pictures: digits of 3 x 5 pixels under Gaussian noise.

const GLYPHS = [
  '### #.# #.# #.# ###',
  '.#. ##. .#. .#. ###',
  '##. ..# .#. #.. ###',
  '##. ..# .#. ..# ##.',
  '#.# #.# ### ..# ..#',
  '### #.. ##. ..# ##.',
  '.## #.. ### #.# ###',
  '### ..# .#. .#. .#.',
  '### #.# .#. #.# ###',
  '### #.# ### ..# ##.',
].map((rows) => [...rows.replaceAll(' ', '')].map((pixel) => (pixel === '#' ? 1 : 0)));
const NOISE = 0.35;

const gaussian = () => Math.sqrt(-2 * Math.log(1 - Math.random())) * Math.cos(2 * Math.PI * Math.random());

/** Returns `count` new pictures of each of these digits. */
export const makePictures = (count, digits = [...GLYPHS.keys()]) =>
  digits.flatMap((digit) =>
    Array.from({ length: count }, () => ({
      digit,
      pixels: GLYPHS[digit].map((pixel) => Number((pixel + NOISE * gaussian()).toFixed(2))),
    })),
  );
