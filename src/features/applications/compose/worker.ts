import { textOptions } from './document.ts';
import { namesInFiles, stackFromFiles, volumesOfFiles } from './edited-project.ts';
import { findProjectName } from './loader/load-project.ts';
import type { ComposeText } from './schemas.ts';

export const composeReaders = {
  name: (text: ComposeText, _lookups: object) => findProjectName(textOptions(text)),
  names: namesInFiles,
  stack: stackFromFiles,
  volumes: volumesOfFiles,
};
